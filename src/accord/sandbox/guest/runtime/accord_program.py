"""The script that serves a program's functions to a test that runs in another sandbox."""

from accord_isolation.program import main  # type: ignore[import-not-found]  # beside this file

if __name__ == "__main__":
    main()
