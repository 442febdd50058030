"""The supervisor of a node: ``supervisor`` has all services, ``service_monitor`` one, ``process`` a run."""
