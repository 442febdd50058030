"""Tests that need numpy in the system's Python. ``test_other_pythons`` provides it, and runs them."""

from __future__ import annotations

from contextlib import closing

from accord.ports.sandbox import Preload
from tests.integration.sandbox.test_fork_server import provider, run_main
from tests.support.suites.sandbox_suite import DISK_BYTES

__all__ = ["provider"]


def run_with_numpy(provider, program, *, fresh):
    with closing(
        provider.open(0, DISK_BYTES, user="ann", preload=Preload(imported=("numpy",)))
    ) as sandbox:
        sandbox.write("main.py", [program.encode()])
        ran, *output = run_main(sandbox, fresh_interpreter=fresh)
    return ran.exit_code, *output


def test_preloaded_numpy_computes_the_same(provider):
    program = (
        "import numpy\n"
        "matrix = numpy.diag(numpy.loadtxt(open(0))) + 1\n"
        "print(numpy.linalg.inv(matrix), (numpy.ones((300, 300)) @ numpy.ones((300, 300))).sum())\n"
        "numpy.ones(1) / 0\n"
        "raise SystemExit(3)\n"
    )
    fresh, forked = (run_with_numpy(provider, program, fresh=own) for own in (True, False))
    assert forked == fresh
    assert (fresh[0], "27000000" in fresh[1], "divide by zero" in fresh[2]) == (3, True, True)


def test_numpy_is_preloaded(provider):
    """Otherwise the other tests here would compare two fresh imports."""
    program = "print('_multiarray_umath' in open('/proc/self/maps').read())"
    outputs = [run_with_numpy(provider, program, fresh=own)[1] for own in (True, False)]
    assert outputs == ["False\n", "True\n"]


def test_each_fork_draws_other_random_numbers(provider):
    program = "import numpy; print(numpy.random.rand())"
    first, second = (run_with_numpy(provider, program, fresh=False) for _ in range(2))
    assert (first[0], second[0]) == (0, 0)
    assert first != second
