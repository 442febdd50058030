"""Slot workers: the processes in which runs take place, and the executor's connection to them."""
