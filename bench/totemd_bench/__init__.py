"""Benchmark totemd against corosync, alternating on one host with the same clients, configuration and network.

`plan` defines the test cases (cells), `stage` builds the rings, `loads` and `changes` measure, `suite` runs
the plan, `figures` computes the metrics, and `report` and `plots` present them.
"""
