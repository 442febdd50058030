"""Implementations of ``Scaler``, one module per backend."""
