"""Programs that run in sandboxes, with the standard library and the test framework only."""
