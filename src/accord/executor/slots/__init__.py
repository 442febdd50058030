"""Slots: each is a thread of the executor that takes jobs and feeds them to its worker."""
