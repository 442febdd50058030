"""The in-memory state that the scheduler's RPC handlers and periodic jobs share. All of it can be
rebuilt from the store.
"""
