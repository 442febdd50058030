"""Test support: fake clocks, scripted sandboxes, sample values and launchers for real servers."""
