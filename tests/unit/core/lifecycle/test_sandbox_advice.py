"""A result that Landlock may have caused says so, and an ordinary mistake does not."""

import pytest

from accord.core.grading.redaction import SHOW_SCORE, SHOW_TESTS
from accord.core.lifecycle.sandbox_advice import LANDLOCK_ADVICE, advise_on_result, advise_on_task
from accord.core.model.result import CaseResult, ExceptionInfo, Feedback, Verdict, inline_content
from accord.core.model.spec import Case, CasePackRef, Source
from tests.support.builders import (
    make_problem,
    make_replica,
    make_result,
    make_spec,
    make_step_result,
    make_task,
)

DENIED = b"main.sh: line 1: y: Permission denied\n"
USES_TMP = {"source": Source(files={"main.cpp": inline_content(b'ofstream out("/tmp/x");')})}
NAMES_HOST = {"source": Source(files={"main.py": inline_content(b'is_valid("127.0.0.1")')})}
LISTENS = {"source": Source(files={"main.py": inline_content(b'serve(echo, "127.0.0.1", 0)')})}
DIVIDES = {"source": Source(files={"main.cpp": inline_content(b"x = a/tmp + b[0]/box /tmp;")})}


@pytest.mark.parametrize(
    ("verdict", "step", "spec", "is_advised"),
    [
        (Verdict.OK, {}, {}, False),
        (Verdict.OK, {"stdout": DENIED}, {}, False),
        (Verdict.OK, {"stderr": DENIED}, {}, True),
        (Verdict.OK, {"stderr": DENIED}, {"cases": (Case(),)}, False),
        (Verdict.WRONG_ANSWER, {"stderr": b"debug: 3"}, DIVIDES, False),
        (Verdict.WRONG_ANSWER, {"stderr": DENIED}, {}, True),
        (Verdict.WRONG_ANSWER, {"stdout": b"listen EAFNOSUPPORT"}, {}, True),
        (Verdict.WRONG_ANSWER, {}, USES_TMP, True),
        (Verdict.WRONG_ANSWER, {"stdout": b"Access denied"}, {}, False),
        (Verdict.RUNTIME_ERROR, {"stderr": b"Error: Function not implemented."}, {}, False),
        (Verdict.TIME_LIMIT, {}, NAMES_HOST, False),
        (Verdict.WRONG_ANSWER, {}, LISTENS, True),
        (Verdict.RUNTIME_ERROR, {"signal": 11}, {}, False),
        (Verdict.RUNTIME_ERROR, {"signal": 11}, USES_TMP, True),
        (Verdict.RUNTIME_ERROR, {"exception": ExceptionInfo(type="ZeroDivisionError")}, {}, False),
        (Verdict.RUNTIME_ERROR, {"exception": ExceptionInfo(type="PermissionError")}, {}, True),
    ],
)
def test_advice_needs_landlock_and_a_sign_of_a_denial(verdict, step, spec, is_advised):
    for level, advice in (("landlock", LANDLOCK_ADVICE if is_advised else ""), ("bwrap+poll", "")):
        result = make_result(verdict=verdict, execute=make_step_result(**step), isolation=level)
        assert advise_on_result(make_spec(**spec), result) == advice


@pytest.mark.parametrize(
    ("source", "stderr", "is_advised"),
    [
        (b"print(2)  # unlike /tmp/old.py", b"", False),
        (b"// socket()\n/* See\n/tmp/notes */ int x;", b"", False),
        (b'/* a */ fopen("/tmp/x", "w"); /* b */', b"", True),
        (b"glob('data/**/*.txt')\nopen('/tmp/x')", b"", True),
        (b"# ignore Permission denied\nls /", b"ls: Permission denied", True),
        (b"cd /var/tmp && echo 1 > ./x", b"./x: Permission denied", True),
        (b'#define PATH "/tmp/x"', b"", True),
        (b'get("http://localhost/")', b"", True),
        (b"parse_websocket(frame)", b"", False),
        (b"new ServerSocket(0)", b"", True),
        (b"return EPERM;", b"error: 'EPERM' undeclared", False),
        (b'sys.exit("Permission denied")', b"Permission denied", False),
        (b'if (e.code != "EACCES") {}', b"Error: EACCES: permission denied, open", True),
        (b"./build.sh", b"main.sh: line 1: ./build.sh: Permission denied", False),
        (b"run('./a')", b"PermissionError: [Errno 13] Permission denied: './a'", False),
        (b"./build.sh", b"./build.sh: line 1: ../x: Permission denied", True),
    ],
)
def test_comments_own_words_and_file_modes_are_not_signs(source, stderr, is_advised):
    spec = make_spec(source=Source(files={"main": inline_content(source)}))
    step = make_step_result(stderr=stderr)
    result = make_result(verdict=Verdict.RUNTIME_ERROR, execute=step, isolation="landlock")
    assert bool(advise_on_result(spec, result)) == is_advised


@pytest.mark.parametrize("show", [SHOW_SCORE, SHOW_TESTS])
@pytest.mark.parametrize("samples", [0, 1])
def test_only_the_output_of_a_visible_test_case_leads_to_advice(show, samples):
    span = (0, len(DENIED))
    result = make_result(
        verdict=Verdict.WRONG_ANSWER,
        execute=make_step_result(DENIED, DENIED),
        feedback=Feedback(check="lines", message=DENIED.decode()),
        cases=[CaseResult(verdict=Verdict.WRONG_ANSWER, stdout=span, stderr=span)],
        isolation="landlock",
    )
    pack = CasePackRef(content=inline_content(b"?"), case_count=1, points=1.0)
    spec = make_spec(case_pack=pack, problem=make_problem(samples=samples, show=show))
    task = make_task(spec=spec, replicas=(make_replica(result=result),), canonical=0)
    assert advise_on_task(task) == (LANDLOCK_ADVICE if samples else "")
