"""The program that runs function calls inside a sandbox.

It is sent with the caller's own files under another package name, so its modules import each other
relatively. Besides them it uses only the standard library and cloudpickle.
"""
