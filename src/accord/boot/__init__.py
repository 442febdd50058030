"""Boot, the process supervisor of a node.

``supervisor`` manages all services, ``service_monitor`` one service, and ``process`` one run of it.
"""
