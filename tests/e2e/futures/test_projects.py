"""A script's own modules, files and packages on the workers, and what comes back from there."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import certifi
import cloudpickle
import pathspec
import pytest
import urllib3

import accord
from accord.client import Client
from tests.e2e.futures.conftest import Lab

MODULES = {
    "pkg/__init__.py": "",
    "pkg/table.txt": "table",
    "pkg/numbers.py": "N = 40",
    "pkg/model.py": """
        import functools, threading
        from pathlib import Path
        from accord.futures import Executor
        LOCK = threading.Lock()
        @functools.cache
        def read(x):
            from . import numbers
            return numbers.N + x, (Path(__file__).parent / "table.txt").read_text()
        def divide(x):
            return 1 / x
    """,
    ".gitignore": "ignored.txt",
    "ignored.txt": "",
}


def test_functions_use_the_modules_and_files_of_their_project(lab: Lab) -> None:
    lab.write(MODULES)

    stdout, _ = lab.run("""
        import dataclasses, functools, pathlib
        from pkg import model
        HERE, STATE = pathlib.Path(__file__).parent, None
        @dataclasses.dataclass
        class Point:
            x: int
        @functools.cache
        def fib(n):
            return n if n < 2 else fib(n - 1) + fib(n - 2)
        def init(value):
            global STATE
            STATE = value
        def in_script():
            path = HERE / "pkg" / "table.txt"
            return Point(fib(10)), STATE, path.read_text(), path
        with Executor(1, initializer=init, initargs=[3]) as executor:
            print(executor.submit(model.read, 2).result())
            assert executor.submit(in_script).result() == (Point(55), 3, "table", HERE / "pkg/table.txt")
            print(executor.submit(model.divide, 0).exception().__cause__)
            print(*executor.submit(open, "ignored.txt").exception().__notes__)
    """)

    assert stdout.startswith("(42, 'table')\n")
    assert f'File "{lab.path}/pkg/model.py", line 11, in divide\n    return 1 / x\n' in stdout
    assert f"did not send {lab.path}/ignored.txt: {lab.path}/.gitignore excludes it" in stdout


def test_prints_warnings_and_files_reach_the_caller(lab: Lab) -> None:
    lab.write({"log.txt": "old\n", ".gitignore": "*.db", "local.db": "precious"})

    stdout, stderr = lab.run("""
        import ctypes, logging, os, sys, warnings
        def work(n):
            print("step", n)
            os.system("echo from a child >&2")
            warnings.warn("careful", RuntimeWarning)
            os.makedirs("out", exist_ok=True)
            with open(f"out/{n}.txt", "w") as new, open("log.txt", "a") as log:
                new.write("x"), log.write("line\\n")
        def stray():
            open("/tmp/scratch.txt", "w").close()
            os.write(os.open("local.db", os.O_RDWR | os.O_CREAT), b"other")
            ctypes.CDLL(None).printf(b"step C")
            logging.getLogger("lab").info("a log record")
            os.mkdir("made")
            open("results.db/run/x", "w").close()
        logging.basicConfig(level=logging.INFO)
        os.makedirs("results.db/run")
        with Executor() as executor:
            list(executor.map(work, range(3)))
            assert sorted(os.listdir("out")) == ["0.txt", "1.txt", "2.txt"]
            assert "local.db without having seen" in str(executor.submit(stray).exception())
    """)

    assert sorted(stdout.splitlines()) == ["step 0", "step 1", "step 2", "step C"]
    assert "a log record" in stderr
    assert (lab.path / "made").is_dir()
    assert (lab.path / "results.db" / "run" / "x").exists()
    assert stderr.count("from a child") == 3
    assert f"{lab.path}/main.py:7: RuntimeWarning: careful" in stderr
    assert (lab.path / "log.txt").read_text() == "old\n" + 3 * "line\n"
    assert sorted(path.read_text() for path in lab.path.glob("local*.db")) == ["other", "precious"]


def test_calls_see_the_files_that_were_written_before_their_submission(lab: Lab) -> None:
    lab.write({".gitignore": "*.csv", "c.csv": "", "b": ""})

    stdout, stderr = lab.run("""
        import glob, pathlib
        def init():
            global LOG
            LOG = open("log", "a", buffering=1)
        def read(name):
            LOG.write("x\\n")
            return pathlib.Path(name).read_text()
        with Executor(1, initializer=init) as executor:
            for name, text in ("a1", "a2", "b3"):
                pathlib.Path(name).write_text(text)
                print(executor.submit(read, name).result())
            executor.submit(read, "a").result()
            pathlib.Path("c").touch()
            print(executor.submit(glob.glob, "[c]").result())
    """)

    assert stdout == "1\n2\n3\n['c']\n"
    assert "read('b') needs files that have changed" in stderr
    assert (lab.path / "log").read_text() == 4 * "x\n"


def test_write_that_rests_on_an_outdated_version_fails_and_both_are_kept(lab: Lab) -> None:
    stdout, _ = lab.run("""
        import glob, os, pathlib, sqlite3
        def journal(name):
            with open(name, "a+") as file:
                file.write(f"{file.tell()}")
        def counter(name):
            path = pathlib.Path(name)
            path.write_text(path.read_text() + "x" if path.exists() else "x")
        def database(name):
            sqlite3.connect(name).execute("create table if not exists t (x)")
        def shell(name):
            os.system(f"echo x >> {name}")
        def scratch(name):
            pathlib.Path(name).write_text("x"), pathlib.Path(name).read_text()
        def numbered(name):
            count = len(glob.glob(name + "*"))
            pathlib.Path(f"{name}{count}").write_bytes(os.urandom(8))
        def library(name):
            code = "os.path.exists(name) or open(name, 'wb', 0).write(os.urandom(8))"
            exec(code, {"__name__": "library", "os": os, "name": name})
        functions = [numbered, library, journal, counter, database, shell, scratch]
        with Executor(max_tasks_per_child=1) as executor:
            futures = executor.submit_all([(f, [f.__name__], {}) for f in 2 * functions])
        for n, function in enumerate(functions):
            errors = [type(f.exception()).__name__ for f in futures[n::7] if f.exception()]
            print(*errors, len(glob.glob(function.__name__ + "*")))
        with Executor() as executor:
            for _ in range(2):
                executor.submit(counter, "counter").result()
    """)

    assert stdout.splitlines() == [*6 * ["FileNotShared 2"], "1"]
    assert (lab.path / "counter").read_text() == "xxx"


def test_calls_that_coordinate_through_a_file_do_not_both_succeed(lab: Lab) -> None:
    lab.write({"best.py": "#", "state": "", "job": ""})

    stdout, _ = lab.run("""
        import os
        from pathlib import Path
        def edit_source():
            Path("best.py").write_text(Path("best.py").read_text() + "x")
        def rotate():
            os.replace("state", "backup")
            Path("state").write_text(Path("backup").read_text() + "x")
        def lock():
            open("lock", "x").close()
        def claim():
            os.remove("job")
        functions = 2 * [edit_source, rotate, lock, claim]
        with Executor(max_tasks_per_child=1) as executor:
            futures = executor.submit_all([(f, [], {}) for f in functions])
        errors = [str(future.exception()) for future in futures]
        print(*sorted(f.__name__ for f, error in zip(functions, errors) if "not share" in error))
    """)

    assert stdout == "claim edit_source lock rotate\n"


def test_call_sees_that_the_caller_has_deleted_or_resized_a_file(lab: Lab) -> None:
    lab.write({"read": "", "checked": "", "listed/a": "", "grown": ""})
    stdout, _ = lab.run("""
        import os
        with Executor(1) as executor:
            executor.submit(int).result()
            os.remove("read")
            print(type(executor.submit(lambda: open("read").close()).exception()).__name__)
            os.remove("checked")
            print(executor.submit(lambda: os.path.exists("checked")).result())
            os.remove("listed/a")
            print(executor.submit(lambda: os.listdir("listed")).result())
            os.truncate("grown", 9)
            print(executor.submit(lambda: os.path.getsize("grown")).result())
    """)
    assert stdout.split() == ["FileNotFoundError", "False", "[]", "9"]


def test_call_fails_if_its_file_cannot_come_back(lab: Lab) -> None:
    lab.write({".gitignore": "taken"})
    stdout, _ = lab.run("""
        import os
        def write(name, size):
            with open(name, "wb") as file:
                file.truncate(size)
        with Executor(1) as executor:
            executor.submit(int).result()
            os.mkdir("taken")
            print(executor.submit(write, "taken", 1).exception())
            print(executor.submit(write, "large", 300 << 20).exception())
    """)
    assert "taken, which cannot be saved here" in stdout
    assert "large, which is too large to come back" in stdout


def test_library_does_not_replace_a_file_that_it_took_for_missing(lab: Lab) -> None:
    lab.write({".gitignore": "*.state", "study.state": "precious"})
    stdout, _ = lab.run("""
        import os
        def resume():
            code = "os.path.exists('study.state') or open('study.state', 'wb', 0).write(b'new')"
            exec(code, {"__name__": "library", "os": os})
        with Executor() as executor:
            print(type(executor.submit(resume).exception()).__name__)
    """)
    assert stdout == "FileNotShared\n"
    assert sorted(path.read_text() for path in lab.path.glob("*.state")) == ["new", "precious"]


def test_call_that_misses_a_file_of_the_caller_fails_also_from_the_cache(lab: Lab) -> None:
    lab.write({".gitignore": "data", "data/a.csv": "", "data/out": "", "../far/a.csv": ""})
    lab.write(
        {"early.py": "import glob\nALL = glob.glob('../far/*')\ndef count(): return len(ALL)"}
    )
    lab.env["HOME"] = str(lab.path.parent)

    script = """
        import early, glob, os, pathlib, shutil
        far = os.path.abspath("../far")
        harmless = [
            lambda: glob.glob("data/*.txt"),
            lambda: os.path.exists(far + "/b.csv"),
            lambda: os.path.exists("/etc/shadow"),
            lambda: shutil.copy("early.py", "data/out"),
        ]
        wrong = [
            lambda: glob.glob(far + "/*.csv"),
            lambda: glob.glob(far + "/a.csv"),
            lambda: glob.glob(os.path.expanduser("~/far/*")),
            lambda: list(pathlib.Path(far).glob("*")),
            lambda: list(pathlib.Path().rglob("*.csv")),
            lambda: list(os.walk("../far")),
            lambda: os.listdir("data"),
            lambda: pathlib.Path("data/a.csv").exists(),
            *3 * [early.count],
        ]
        with Executor(1, cache="missed") as executor:
            for function in harmless:
                executor.submit(function).result()
            with_parent = executor.submit(lambda: os.path.exists(far) or os.path.exists(far + "/a.csv"))
            assert "far/a.csv: it is outside" in str(with_parent.exception())
            print([n for n, f in enumerate(wrong) if "not send" not in str(executor.submit(f).exception())])
    """

    assert [lab.run(script)[0] for _ in range(2)] == ["[]\n", "[]\n"]


@pytest.mark.parametrize(
    "options",
    ["redundancy={'min_quorum': 2, 'distinct': 'none'}", "untrusted=True, output_dir='out'"],
)
def test_replicated_or_untrusted_call_that_misses_a_file_fails(lab: Lab, options: str) -> None:
    lab.write({".gitignore": "data", "data/secret.csv": "", "../far/a.csv": ""})
    stdout, _ = lab.run(f"""
        import glob, os
        far = os.path.abspath("../far")
        functions = [
            lambda: open("written", "wb", 0).write(b"a"),
            lambda: bool(os.listdir()) and os.path.exists(os.urandom(8).hex()),
            lambda: glob.glob(far + "/*.csv"),
            lambda: os.listdir("data"),
        ]
        with Executor(1, environment=None, {options}) as executor:
            for function in functions:
                print(repr(executor.submit(function).exception()))
    """)
    outcomes = [line.partition("(")[0] for line in stdout.splitlines()]
    assert outcomes == ["None", "None", "FileNotShared", "FileNotShared"]
    assert ("secret.csv" in stdout) == ("untrusted" not in options)


EDITABLE = {
    "site-packages/sitecustomize.py": """
        import importlib.util, pathlib, sys
        class Finder:
            def find_spec(name, *_):
                path = pathlib.Path(__file__).parents[1] / "repository/library/__init__.py"
                return importlib.util.spec_from_file_location(name, path) if name == "library" else None
        sys.meta_path.append(Finder)
    """,
    "site-packages/library-1.2.dist-info/METADATA": "Name: library\nVersion: 1.2",
    "site-packages/library-1.2.dist-info/direct_url.json": '{"dir_info": {"editable": true}}',
    "repository/library/__init__.py": "from importlib.metadata import version\nV = version('library')",
}


def test_module_run_through_a_link_finds_its_package_and_an_editable_one(lab: Lab) -> None:
    script = """
        import os
        from accord.futures import Executor
        def work(directory):
            from .helper import library
            return library.V, os.listdir(directory)
        print(Executor(environment=None).submit(work, os.environ["PWD"]).result())
    """
    lab.write({f"../{name}": text for name, text in EDITABLE.items()})
    lab.write({"pkg/run.py": script, "pkg/helper.py": "import library"})
    (link := lab.path.with_name("link")).symlink_to(lab.path)
    env = lab.env | {"PYTHONPATH": str(lab.path.with_name("site-packages")), "PWD": str(link)}
    stdout = subprocess.check_output(
        [sys.executable, "-m", "pkg.run"], cwd=link, env=env, text=True
    )
    assert stdout == "('1.2', ['pkg'])\n"


def test_a_virtual_environment_gives_one_environment(
    lab: Lab, client: Client, tmp_path: Path
) -> None:
    site = tmp_path / "site-packages"
    site.mkdir()
    for module in (accord, certifi, cloudpickle, pathspec, urllib3):
        (site / module.__name__).symlink_to(Path(str(module.__file__)).parent)
    for name in ("first", "second"):
        info = f"{site}/{name}-1.0.dist-info"
        lab.write(
            {
                f"{site}/{name}.py": f"NAME = {name!r}",
                f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n",
                f"{info}/WHEEL": "Tag: py3-none-any\n",
                f"{info}/RECORD": f"{name}.py,,\n",
            }
        )

    lab.write({"helper.py": "def name():\n    import second\n    return second.NAME"})
    lab.python, lab.env["PYTHONPATH"] = [sys.executable, "-S"], str(site)
    before = len(client.environments())

    stdout, stderr = lab.run("""
        import first, helper, sys
        for function in (lambda: "none", lambda: first.NAME, helper.name):
            print(Executor().submit(function).result(), file=sys.stderr)
        print(type(Executor(environment=None).submit(helper.name).exception()).__name__)
    """)

    before_build, *build, first, second = stderr.splitlines()
    assert (before_build, first, second) == ("none", "first", "second")
    assert "  accord env create NAME first==1.0" in build
    assert {"Copying", "Packing", "Uploading"} <= {line.split()[1] for line in build}
    assert stdout == "ModuleNotFoundError\n"
    assert len(client.environments()) == before + 1
