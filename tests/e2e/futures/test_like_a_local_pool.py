"""A call sees the files and variables that it would see in a local pool, or it raises."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from tests.e2e.futures.conftest import Lab

READERS = """
    import ctypes, os, shutil, subprocess
    libc = ctypes.CDLL(None)
    def by_program(name):
        return subprocess.run(["cat", name], capture_output=True, text=True).stdout or "missing"
    def by_c(name):
        fd = libc.open(name.encode(), os.O_RDONLY)
        return "missing" if fd < 0 else os.read(fd, 9).decode()
    def write(name, text):
        with open(name, "w") as file:
            file.write(text)
    def write_by_c(name):
        libc.write(libc.creat(name.encode(), 0o600), b"x", 1)
"""
MODES = ["", "redundancy={'min_quorum': 2, 'distinct': 'none'}", "untrusted=True"]


@pytest.fixture(autouse=True)
def _readers(lab: Lab) -> None:
    lab.write({"readers.py": READERS})


@pytest.mark.parametrize("reader", ["by_program", "by_c"])
def test_code_that_python_cannot_observe_reads_the_current_files(lab: Lab, reader: str) -> None:
    lab.write({"a": "1"})

    stdout, _ = lab.run(f"""
        import os
        from readers import {reader} as read, write
        with Executor(1) as executor:
            show = lambda name: print(executor.submit(read, name).result())
            show("a")
            write("a", "2"), show("a")
            times = os.stat("a")
            write("a", "3"), os.utime("a", ns=(times.st_atime_ns, times.st_mtime_ns)), show("a")
            os.mkdir("d"), write("d/b", "4"), show("d/b")
            executor.submit(write, "a", "5").result(), show("a")
            os.remove("a"), show("a")
    """)

    assert stdout.split() == ["1", "2", "3", "4", "5", "missing"]


def test_a_program_finds_the_output_of_a_call_on_another_worker(lab: Lab) -> None:
    stdout, _ = lab.run("""
        from readers import by_program, write
        with Executor(1, max_tasks_per_child=1) as executor:
            for name in "ab":
                executor.submit(write, name, name).result()
                print(executor.submit(by_program, name).result())
    """)
    assert stdout.split() == ["a", "b"]


def test_a_log_of_the_script_neither_repeats_calls_nor_restarts_workers(lab: Lab) -> None:
    lab.write({"log": "", "input": "0"})

    stdout, stderr = lab.run("""
        import readers
        def solve(text):
            readers.calls = getattr(readers, "calls", 0) + 1
            readers.write("input", text)
            return readers.by_program("input"), readers.calls
        with Executor(1) as executor, open("log", "a", buffering=1) as log:
            for text in "abcdefgh":
                print(*executor.submit(solve, text).result())
                print(text, file=log)
    """)

    texts, numbers = stdout.split()[::2], list(map(int, stdout.split()[1::2]))
    assert ("".join(texts), stderr) == ("abcdefgh", "")
    # Another slot may take a call, and its worker counts from 1. A repeated call would skip a number.
    assert all(number == 1 or number - 1 in numbers[:index] for index, number in enumerate(numbers))
    assert numbers.count(1) <= len(numbers) / 2


def test_an_untrusted_call_raises_instead_of_reading_an_old_copy(lab: Lab) -> None:
    lab.write({"a": "1"})

    stdout, _ = lab.run("""
        from readers import by_c, by_program, write
        with Executor(1, untrusted=True, output_dir="out") as executor:
            show = lambda *call: print(type(executor.submit(*call).exception()).__name__)
            show(write, "own", "")
            show(by_program, "a")
            write("a", "2"), show(by_c, "a"), show(by_program, "readers.py")
            write("b", ""), show(by_program, "b")
    """)

    assert stdout.split() == ["NoneType", "NoneType", "FileNotShared", "NoneType", "FileNotShared"]


@pytest.mark.parametrize("options", MODES)
def test_a_call_that_reads_an_unsent_variable_raises(lab: Lab, options: str) -> None:
    lab.env["INHERITED"] = "1"

    stdout, _ = lab.run(f"""
        import os, readers
        from os import environ
        os.environ["RATE"] = os.environ["PASSED"] = "0.5"
        library = lambda code: lambda: eval(code, {{"__name__": "library", "os": os}})
        harmless = [
            lambda: os.environ["PASSED"],
            lambda: os.getenv("UNSET") or bool(os.environ["HOME"]),
            library("os.getenv('UNSET')"),
        ]
        wrong = [
            lambda: os.environ["RATE"],
            lambda: os.getenv("RATE"),
            lambda: environ.get("RATE"),
            lambda: b"RATE" in os.environb,
            lambda: os.path.expandvars("$RATE"),
            lambda: bool(dict(os.environ)),
            lambda: os.system("test $RATE"),
            lambda: readers.libc.system(b"test $RATE"),
            lambda: os.getenv("INHERITED"),
            library("os.getenv('RATE')"),
            lambda: os.environ.setdefault("RATE", "1"),
        ]
        def describe(function):
            error = executor.submit(function).exception()
            return error and " ".join([str(error), *getattr(error, "__notes__", ())])
        with Executor(1, env={{"PASSED": "0.5"}}, max_tasks_per_child=1, {options}) as executor:
            print([describe(function) for function in harmless])
            print([n for n, function in enumerate(wrong) if "env=" not in str(describe(function))])
    """)

    assert stdout.splitlines() == ["[None, None, None]", "[]"]


def test_a_variable_that_an_import_has_read_fails_every_call_until_it_is_passed(lab: Lab) -> None:
    settings = """
        import os
        os.environ.setdefault("SAME", "1")
        RATE = os.getenv("RATE")
        def read():
            return RATE
    """
    lab.write({"settings.py": settings})

    stdout, _ = lab.run("""
        import os
        os.environ["RATE"] = "0.5"
        import settings
        for env in ({}, {"RATE": "0.5"}):
            with Executor(1, env=env) as executor:
                for _ in range(2):
                    future = executor.submit(settings.read)
                    print(type(future.exception()).__name__ if future.exception() else future.result())
    """)

    assert stdout.split() == ["VariableNotShared", "VariableNotShared", "0.5", "0.5"]


@pytest.mark.requires("namespaces")
@pytest.mark.parametrize("options", MODES)
def test_a_write_outside_the_project_raises_unless_it_is_temporary(lab: Lab, options: str) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as results:
        stdout, _ = lab.run(f"""
            import contextlib, os, tempfile
            from readers import write, write_by_c
            def save(name, write=lambda name: write(name, "x")):
                name = os.path.expanduser(name)
                os.makedirs(os.path.dirname(name), exist_ok=True)
                write(name)
            def try_to_save(name):
                with contextlib.suppress(OSError):
                    save(name)
            def use_temporary_directory():
                with tempfile.TemporaryDirectory() as directory:
                    save(directory + "/a/b")
            awaited = tempfile.NamedTemporaryFile(dir="/tmp")
            harmless = [
                use_temporary_directory,
                lambda: save(tempfile.mkdtemp() + "/a"),
                lambda: save("/tmp/{Path(results).name}-scratch/a"),
                lambda: save("~/.cache/a"),
                lambda: save("~/.config/a", write_by_c),
                lambda: save("~/a") or os.remove(os.path.expanduser("~/a")),
                lambda: write(os.devnull, "x"),
            ]
            wrong = [
                lambda: save("{results}/a/b"),
                lambda: save("{results}/c", write_by_c),
                lambda: os.system("echo > ~/b"),
                lambda: write("{results}/not/there", "x"),
                lambda name=awaited.name: write(name, "x"),
                lambda: save("~/results/a"),
                lambda: save("~/.results/a"),
                lambda: save("../results/a"),
                lambda: write("../not/there", "x"),
                lambda: save(".results/a"),
                lambda: save("/srv/results/a"),
                lambda: try_to_save("/srv/results/a"),
            ]
            def describe(function):
                error = executor.submit(function).exception()
                return error and " ".join([repr(error), *getattr(error, "__notes__", ())])
            with Executor(1, {options}) as executor:
                print([describe(function) for function in harmless])
                print([n for n, f in enumerate(wrong) if "cannot come back" not in str(describe(f))])
                print(type(executor.submit(wrong[0]).exception()).__name__)
        """)

    assert stdout.splitlines() == [str(7 * [None]), "[]", "FileNotShared"]


def test_the_cache_does_not_hide_a_loss(lab: Lab) -> None:
    script = """
        import os, readers
        os.environ["RATE"] = "1"
        with Executor(1, cache="losses") as executor:
            for call in ((readers.write, "../a", ""), (readers.write, "/srv/a", ""), (os.getenv, "RATE")):
                print(type(executor.submit(*call).exception()).__name__)
    """
    expected = ["FileNotShared", "FileNotShared", "VariableNotShared"]
    assert [lab.run(script)[0].split() for _ in range(2)] == [expected, expected]
