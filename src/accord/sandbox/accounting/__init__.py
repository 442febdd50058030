"""Measures and limits the CPU time, memory and disk space of a sandbox."""
