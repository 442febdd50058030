"""Takes tasks from a judicator, runs them in sandboxes and reports the results."""
