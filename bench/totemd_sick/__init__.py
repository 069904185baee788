"""Real daemons with a sick node: the code that bench/sick_node.py, bench/soak.py and the integration tests share.

`cluster` runs a ring with a recording client on each node, `sickness` describes and applies one node's fault, `traces`
times the messages in the recordings, `cases` plays and judges one case, and `plan` generates the sweep from a seed.
"""
