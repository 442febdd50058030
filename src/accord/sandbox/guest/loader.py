"""The first code that Python runs in a sandbox, where the accord package is not installed.

Usage: ``python3 -c SOURCE CODE_FD SOCKET_FD ...``. It reads a list of compiled modules from
CODE_FD, executes them in order, and calls the last one's ``main`` with the remaining arguments.
"""

import marshal
import sys

if __name__ == "__main__":
    with open(int(sys.argv[1]), "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        modules = marshal.load(file)  # noqa: S302 - the executor compiled it
    for name, code in modules:
        module = sys.modules[name] = type(sys)(name)
        exec(code, module.__dict__)  # noqa: S102 - the executor compiled it
    module.main(int(sys.argv[2]), *[item.encode() for item in sys.argv[3:]])
