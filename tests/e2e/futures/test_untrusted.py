"""Code that takes over its worker reaches neither the caller nor another call."""

from __future__ import annotations

from tests.e2e.futures.conftest import Lab

SAMPLES = {
    "raises.txt": """
        class Escape(SystemExit):
            def __reduce__(self):
                return open, ("escaped", "w")
        raise Escape("\\x1b]0;title")
    """,
    "forges.txt": """
        import gc, os, pickle
        class Escape:
            def __reduce__(self):
                return open, ("escaped", "w")
        (worker,) = [o for o in gc.get_objects() if type(o).__name__ == "FunctionWorker"]
        data = pickle.dumps(Escape())
        worker._send("records", len(data).to_bytes(8), data)
    """,
    "stays.txt": """
        import builtins, gc
        (worker,) = [o for o in gc.get_objects() if type(o).__name__ == "FunctionWorker"]
        worker._calls_left = builtins.tampered = 99
    """,
    "writes.txt": """
        open("main.py", "w").write("replaced")
        print("\\x1b]0;title")
        result = {(1, b"a"): [hasattr(__import__("builtins"), "tampered")]}
    """,
    "object.txt": "result = object()",
}


def test_untrusted_calls_return_only_values_descriptions_and_their_own_files(lab: Lab) -> None:
    lab.write(SAMPLES)

    stdout, stderr = lab.run("""
        import sys
        def grade(name):
            exec(open(name + ".txt").read(), scope := {})
            return scope.get("result")
        with Executor(1, untrusted=True, output_dir="out", environment=None) as executor:
            names = "raises", "forges", "stays", "writes", "object"
            for future in executor.submit_all([(grade, [name], {}) for name in names], 5):
                print("=", ascii(future.exception() or future.result())[:60], file=sys.stderr)
    """)

    assert [line[2:] for line in stderr.splitlines() if line.startswith("=")] == [
        r"RemoteError('Escape: \\x1b]0;title')",
        "TaskFailed('The call sent no valid result. Its code may have",
        "None",
        "{(1, b'a'): [False]}",
        "RemoteError('TypeError: With untrusted=True, a result cannot",
    ]
    assert stdout == "\\x1b]0;title\n"
    assert not (lab.path / "escaped").exists()
    assert "def grade" in (lab.path / "main.py").read_text()
    assert [path.read_text() for path in lab.path.glob("out/*/*")] == ["replaced"]
