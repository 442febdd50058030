"""Periodic jobs, mostly the leader's. Each does whatever is due, so it also finishes what a crash left."""

from accord.judicator.daemons.periodic import JobRunner, PeriodicJob

__all__ = ["JobRunner", "PeriodicJob"]
