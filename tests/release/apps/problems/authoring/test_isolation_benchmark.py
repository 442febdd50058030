"""The differential benchmark, on exercises of our own: isolation changes the outcome of no mutant."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.timeout(600)

EXERCISES = {
    "ledger/submissions/accepted/ledger.py": """
import dataclasses, time

class Overdrawn(ValueError): ...

@dataclasses.dataclass
class Entry:
    amount: int
    at: float = 0

class Ledger:
    def __init__(self):
        self.entries = []
    def balance(self):
        return sum(entry.amount for entry in self.entries)
    def withdraw(self, amount):
        if amount > self.balance():
            raise Overdrawn(amount - self.balance())
        self.entries.append(Entry(-amount, time.time()))
""",
    "ledger/unit_tests/test_ledger.py": """
import pytest
from ledger import Entry, Ledger, Overdrawn

@pytest.fixture
def ledger():
    ledger = Ledger()
    ledger.entries.append(Entry(10))
    return ledger

def test_withdraw(ledger, monkeypatch):
    monkeypatch.setattr("time.time", lambda: 5)
    ledger.withdraw(10)
    assert ledger.entries == [Entry(10, 0), Entry(-10, 5)]

def test_overdraw(ledger):
    with pytest.raises(Overdrawn, match="^2$"):
        ledger.withdraw(12)

def test_extend():
    class Gift(Ledger):
        def balance(self): return super().balance() + 3
    Gift().withdraw(3)
""",
    "count/submissions/accepted/count.py": """
def count(path):
    print(len([line for line in open(path) if not line.startswith("#")]) + 1)

if __name__ == "__main__":
    count(input())
""",
    "count/unit_tests/test_count.py": """
import subprocess, sys
from count import count

def test_function(tmp_path, capsys):
    (tmp_path / "a").write_text("#\\nx\\ny\\n")
    count(tmp_path / "a")
    assert capsys.readouterr().out == "3\\n"

def test_program(tmp_path):
    (tmp_path / "a").write_text("x\\n")
    output = subprocess.check_output([sys.executable, "count.py"], input=bytes(tmp_path / "a"))
    assert output == b"2\\n"
""",
}


def test_mutants_get_the_outcomes_of_plain_pytest(tmp_path):
    for name, text in EXERCISES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "benchmarks.isolation", str(tmp_path), "4"]
    root = Path(__file__).parents[5]
    process = subprocess.run(command, cwd=root, capture_output=True, text=True)
    assert process.returncode == 0, process.stdout + process.stderr
    assert "2 of 2 references pass. 1 of 5 tests are isolated." in process.stdout
    assert "\n8 mutants" in process.stdout
