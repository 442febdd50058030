"""Readers of the problem package formats.

They also run in a sandbox, where only the standard library, PyYAML and parts of ``accord.client`` exist.
"""
