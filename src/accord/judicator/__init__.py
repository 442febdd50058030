"""The judicator (the scheduler): stores tasks, assigns them to executors and collects the results."""
