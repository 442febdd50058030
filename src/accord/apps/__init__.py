"""The apps, such as courses and workspaces, with one package each.

They build on the kernel, which imports no app.
"""
