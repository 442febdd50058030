"""A script with which an executor checks that its firewall blocks sandboxed programs.

Usage: ``python3 -c SOURCE TIMEOUT HOST:PORT...``. It prints each address that it can connect to,
and then ``tried`` to show that it ran to the end.
"""

import socket
import sys

if __name__ == "__main__":
    for address in sys.argv[2:]:
        host, _, port = address.rpartition(":")
        try:
            socket.create_connection((host.strip("[]"), int(port)), float(sys.argv[1])).close()
        except OSError:
            continue
        sys.stdout.write(f"{address}\n")
    sys.stdout.write("tried\n")
