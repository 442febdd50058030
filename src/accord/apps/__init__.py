"""Optional features, such as courses and workspaces, with one package (an *app*) each.

They build on the rest of Accord, the *kernel*, which runs tasks and imports no app.
"""
