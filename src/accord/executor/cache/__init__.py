"""The executor's caches: inputs, environments and compiled programs."""
