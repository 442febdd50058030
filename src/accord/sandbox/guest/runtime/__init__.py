"""Code that runs inside sandboxed programs: the hooks for uncaught exceptions, and function tests."""
