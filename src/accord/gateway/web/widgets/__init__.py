"""Charts, diffs and other parts that pages are built from."""
