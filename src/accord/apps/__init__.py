"""Removable features on top of the kernel. No app imports another, and nothing below imports one."""
