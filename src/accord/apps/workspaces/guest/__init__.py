"""The code that runs in the namespaces of workspaces. It uses only the standard library of Python 3.8."""
