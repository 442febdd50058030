"""Removable features on top of the kernel. The kernel imports no app."""
