"""Accord's code that runs inside a sandbox, next to untrusted programs.

It imports only the standard library and this package, and may run under an older Python than the host's.
The host imports some of it too, such as the frame format, but trusts nothing that a sandbox sends.

- ``loader`` is the first program; it loads ``fork_server`` or ``landlock_init`` with their imports.
- ``runtime/`` is what programs find in their sandbox, and ``language_support/`` is used to compile them.
  ``runtime/accord_isolation`` lets tests call a program's functions from another sandbox.
- ``attacks`` and ``network_probe`` test the isolation when an executor starts.

Two more programs run in sandboxes, as ordinary tasks do: ``accord.checker``, which shares ``compare`` and
``diff`` of ``core.grading`` with the host, and ``accord.futures.worker``.
"""
