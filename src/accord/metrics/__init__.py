"""Prometheus metrics: their definitions, the instrumentation, and the scrape endpoint."""
