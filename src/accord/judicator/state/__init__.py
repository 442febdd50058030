"""State that handlers and daemons share. All of it can be rebuilt from the store."""
