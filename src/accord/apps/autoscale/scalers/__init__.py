"""Starts executors elsewhere (port ``Scaler``). Each module speaks to one kind of cluster."""
