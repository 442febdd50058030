"""The command line interface. Commands import slow modules lazily, to keep startup fast."""
