"""Starts a node's services, and keeps them running.

``supervisor`` manages all services, ``service_monitor`` one service, and ``process`` one run of it.
"""
