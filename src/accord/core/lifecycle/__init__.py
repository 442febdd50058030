"""The state machines of tasks and batches: admission, transitioner and validator."""
