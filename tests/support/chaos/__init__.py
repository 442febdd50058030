"""Chaos testing: inject faults into a local cluster under load, and check its guarantees.

``campaign`` injects ``faults`` into ``nodes`` under a ``workload``; ``invariants`` finds violations.
"""
