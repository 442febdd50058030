"""``make dist`` in a fresh checkout, and the README's commands with its wheel in a clean environment."""

import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import zipfile

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect

from accord import __version__
from accord.sandbox.launch.native_library import MACHINES, locate_prebuilt
from tests.support.browser import launch_browser, open_page
from tests.support.other_user import public_directory
from tests.support.paths import ROOT
from tests.support.readme import BLOCKS, INLINE_COMMANDS, JOBS, Block, find_block, run_block
from tests.support.running_server import RunningServer, clean_env

pytestmark = pytest.mark.timeout(900)

WHEEL = f"dist/accord-{__version__}-py3-none-any.whl"
SDIST = f"dist/accord-{__version__}.tar.gz"
TRACKED = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
SERVER_BLOCK = find_block("accord up")
MAKE_COMMANDS = (
    "make setup",  # by tests/release/platforms
    "make run",  # by tests/release/platforms
    "make test",  # by .ci/run
    "make docs",  # by the checkout fixture
    "make dist",
)
BENCHMARK_COMMAND = "python -m benchmarks"
CLIENT_INSTALLATION = "pip install ."
LANGUAGE_INSTALLATION = "accord language install cpp java"  # run by platforms/test_languages.py
COMPOSE_COMMAND = "docker compose up"  # run by containers/test_compose.py
DOCTOR_COMMAND = "accord doctor"  # run by tests/system/test_machines.py


@pytest.fixture(scope="module")
def checkout():
    """A copy of the tracked files after ``make docs`` and ``make dist``, with this environment's tools."""
    with public_directory() as directory:  # root's services run under other uids
        for name in TRACKED:
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(ROOT / name, directory / name)
        installed = [f"--old-file={sys.prefix}/{stamp}" for stamp in (".run", ".group-dist")]
        make = shlex.join(["make", f"VENV={sys.prefix}", *installed, "docs", "dist"])
        run_block(Block(make), directory, make_env(directory))
        yield directory


def make_env(checkout, **extra):
    """Return a reader's environment: nothing of the outer make, of this checkout or of its server."""
    env = clean_env(
        PATH=f"{checkout}/.venv/bin:{os.environ['PATH']}",
        XDG_DATA_HOME=str(checkout / "share"),
        PIP_CONSTRAINT=str(checkout / "constraints.txt"),
        **extra,
    )
    return {name: value for name, value in env.items() if not name.startswith(("MAKE", "PYTHON"))}


@pytest.fixture(scope="module")
def server(checkout):
    """The README's server, from the wheel in a new ``.venv``. The client is installed first, alone."""
    script = f"""
    {sys.executable} -m venv .venv
    . .venv/bin/activate
    export PIP_COMPILE=false  # most modules are never imported
    rm -r editor  # the client must install without it
    {CLIENT_INSTALLATION}
    accord --version
    pip uninstall --yes accord
    rm -r src
    pip install '{WHEEL}[server]'
    """
    run_block(Block(script), checkout, make_env(checkout))
    _, _, *options = SERVER_BLOCK.script.split()
    running = RunningServer(checkout / "share" / "accord", options)
    running.python = (str(checkout / ".venv" / "bin" / "python"), "-I")
    (checkout / "share").mkdir(exist_ok=True)
    running.start()
    yield running
    running.stop()


browser = pytest.fixture(scope="module")(launch_browser)


@pytest.fixture
def page(browser, server):
    yield from open_page(browser, server)


def test_the_wheel_contains_the_built_parts_and_every_source_file(checkout):
    with zipfile.ZipFile(checkout / WHEEL) as wheel:
        assert b"CodeMirror" in wheel.read("accord/gateway/web/static/editor.js")
        for machine in MACHINES:
            library = wheel.read(f"accord/sandbox/guest/{locate_prebuilt(machine).name}")
            assert library.startswith(b"\x7fELF")
        sources = {name.removeprefix("src/") for name in TRACKED if name.startswith("src/")}
        assert sources - set(wheel.namelist()) == set()


@pytest.mark.timeout(900)
def test_a_wheel_from_a_git_url_contains_the_built_parts(tmp_path):
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", f"git+{ROOT.as_uri()}"]
    subprocess.run(command, cwd=tmp_path, check=True)

    (path,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(path) as wheel:
        assert {
            "accord/gateway/web/static/editor.js",
            "accord/gateway/web/static/docs/tutorial/tour.html",
            "accord/gateway/web/static/docs/_static/mermaid.js",
            f"accord/sandbox/guest/{locate_prebuilt(os.uname().machine).name}",
        } <= set(wheel.namelist())


def test_the_sdist_contains_everything_that_make_needs(checkout):
    with tarfile.open(checkout / SDIST) as sdist:
        names = {name.partition("/")[2] for name in sdist.getnames()}
    assert {name for name in TRACKED if not name.startswith(".")} - names == set()


def test_every_command_of_the_readme_is_run_by_a_test():
    commands = {*INLINE_COMMANDS, *(b.script.strip() for b in BLOCKS if b.script[:5] == "make ")}
    assert commands == {
        *MAKE_COMMANDS,
        BENCHMARK_COMMAND,
        CLIENT_INSTALLATION,
        LANGUAGE_INSTALLATION,
        COMPOSE_COMMAND,
        DOCTOR_COMMAND,
        "accord docker -- COMMAND",  # run by tests/release/apps/docker
        "accord up",  # run by the server fixture
        "accord up --join",  # run by tests/release/cluster/test_readme_cluster.py
    }


@pytest.mark.parametrize("block", JOBS, ids=lambda block: " ".join(block.script.split()[:2]))
def test_a_job_of_the_readme_works_with_the_wheel(checkout, server, block):
    port = int(server.url.rpartition(":")[2])
    run_block(block, checkout, make_env(checkout, ACCORD_URL=server.url), port)


def test_the_benchmarks_of_the_readme_run(checkout, server):
    assert run_block(Block(f"{BENCHMARK_COMMAND} --rounds 1"), checkout, make_env(checkout))


def test_the_documentation_has_search_the_python_api_and_diagrams_without_the_internet(
    server, page
):
    requested: list[str] = []
    page.on("request", lambda request: requested.append(request.url))
    page.goto("/docs/")
    page.get_by_role("textbox", name="Search").fill("tolerate_outages")
    page.keyboard.press("Enter")
    page.get_by_role("link", name="accord.client.Client.tolerate_outages").click()
    expect(page.locator('[id="accord.client.Client.submit"] + dd')).to_contain_text("task")
    page.goto("/docs/explanation/task-lifecycle.html")
    expect(page.locator(".diagram > svg").first).to_be_visible()
    expect(page.locator(".highlight-mermaid")).to_have_count(0)
    assert [url for url in requested if not url.startswith((server.url, "data:"))] == []


def test_the_documentation_passes_accessibility_checks_on_a_phone(page):
    page.set_viewport_size({"width": 375, "height": 740})
    for path in ("search.html", "architecture.html", "howto/teaching/contests.html"):
        page.goto(f"/docs/{path}")
        assert [violation["id"] for violation in Axe().run(page).response["violations"]] == [], path
