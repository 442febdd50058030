"""The gateway's HTTP API: ``/api/v1``, ``/execute`` and ``/metrics``."""
