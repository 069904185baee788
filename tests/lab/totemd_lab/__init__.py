"""The lab: real daemons in separate network namespaces, for integration tests and benchmarks.

`places` creates the namespaces and their bridge, `nodes` runs corosync or totemd in a namespace, `ring` puts nodes with
a common configuration on one network, `loads` drives process groups, and `network` injects loss and partitions. Nothing
outlives the Python process that started it: every child is killed with its parent, and unnamed namespaces vanish with
their last process.
"""
