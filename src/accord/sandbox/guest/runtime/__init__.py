"""Code that runs inside sandboxed programs.

It reports uncaught exceptions, and runs the tests that call a program's functions.
"""
