"""The executor's threads, one per slot, that take jobs and feed them to the workers."""
