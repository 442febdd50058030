"""Harm to a cluster on this machine, load beside it, and the judgement of what came of both.

``campaign`` plays ``faults`` on ``nodes`` under a ``workload``; ``invariants`` finds broken promises.
"""
