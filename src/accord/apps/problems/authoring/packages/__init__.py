"""Readers of the package formats. ``guest`` runs them in a sandbox, with PyYAML and ``client`` only."""
