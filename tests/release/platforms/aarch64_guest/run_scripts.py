"""Runs inside the emulated machine, and prints the outcome of each script on its console."""

import json
import subprocess
import sys
import termios
from pathlib import Path


def main() -> None:
    outcomes = {}
    for name, script in json.loads(Path("/scripts.json").read_text()).items():
        directory = Path("/srv", name)
        directory.mkdir(parents=True)
        completed = subprocess.run(
            ["sh", "-ec", script],
            cwd=directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        outcomes[name] = {
            "exit_code": completed.returncode,
            "stdout": completed.stdout,
            "stderr": completed.stderr,
        }
    print("outcomes:", json.dumps(outcomes), flush=True)  # noqa: T201  # the host reads the console
    termios.tcdrain(sys.stdout)  # the machine powers off next


if __name__ == "__main__":
    main()
