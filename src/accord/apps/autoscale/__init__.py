"""Autoscaling: pools of executors that grow and shrink with the queue."""
