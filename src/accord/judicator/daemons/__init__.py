"""The jobs of the leader. Each does what is due, so it also ends what a crash left."""

from accord.judicator.daemons.periodic import Duties, Duty

__all__ = ["Duties", "Duty"]
