"""Implements the remote calls of gateways and administrators, one handler per subject."""
