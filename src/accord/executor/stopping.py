"""The exception with which a wait or a transfer ends when its run is stopped."""


class Stopped(Exception):
    """The run was stopped externally. Never propagates beyond the run."""
