"""The state machines of tasks and batches: validation of submissions, state transitions, and
comparison of results.
"""
