"""The script that runs a function test."""

from accord_isolation.tester import main  # type: ignore[import-not-found]  # beside this file

if __name__ == "__main__":
    main()
