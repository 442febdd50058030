"""The code that runs inside a workspace. It uses only the standard library of Python 3.8."""
