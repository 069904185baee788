"""The lab: real daemons for tests and benchmarks. CONTRIBUTING.md, "The lab", tells how to use it.

`cluster` is the interface, which `loopback`, `namespaces` and `booted` implement. `faults` breaks a cluster, `waiting`
waits for it, and `judges` checks from outside what it did.
"""
