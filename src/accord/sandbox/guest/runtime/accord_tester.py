"""The script that runs a function test: test code that calls a submitted program's functions."""

from accord_isolation.tester import main  # type: ignore[import-not-found]  # beside this file

if __name__ == "__main__":
    main()
