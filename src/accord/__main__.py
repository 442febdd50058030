"""``python -m accord``: the command line."""

from accord.entrypoints.main import main

if __name__ == "__main__":
    main()
