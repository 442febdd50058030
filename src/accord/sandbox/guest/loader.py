"""Load a code bundle and call its last module's ``main``: ``python3 -c SOURCE CODE_FD SOCKET_FD ...``."""

import marshal
import sys

if __name__ == "__main__":
    with open(int(sys.argv[1]), "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        modules = marshal.load(file)  # noqa: S302 - the executor compiled it
    for name, code in modules:
        module = sys.modules[name] = type(sys)(name)
        exec(code, module.__dict__)  # noqa: S102 - the executor compiled it
    module.main(int(sys.argv[2]), *[item.encode() for item in sys.argv[3:]])
