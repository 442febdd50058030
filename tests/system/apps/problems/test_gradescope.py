"""A Gradescope autograder from its package to the scores, on a real server with a busybox image.

The autograder runs the submitted ``answer.sh``, so each test decides what ``results.json`` contains.
"""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest

from accord.client import Client, Forbidden, Invalid, NotFound, Task
from accord.core.model.user import MIN_CHARGED_FILE_BYTES
from tests.support.command_line import accord
from tests.support.images import build_image, entry
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.requires("root", "skopeo", "umoci", "busybox")

PACKAGE = {
    "setup.sh": "echo 10 > etc/points\r\necho student:x:1000:1000::/:/bin/sh >> /etc/passwd\r\n"
    "chmod 600 /autograder/source/secret\r\n",
    "run_autograder": "#!/bin/sh\r\ncat source/secret\r\nsh submission/answer.sh\r\nexit 3\r\n",
    "secret": "SECRET-LOG\n",
    "accord.yaml": "limits: {wall: 2, memory: 32000000, file: 8000000, disk: 20000000}",
    "solution/answer.sh": 'echo "{\\"score\\": $(cat /etc/points)}" > results/results.json',
}


class School:
    """A server with the teacher tina, her problem ``homework``, and the students of her course."""

    def __init__(self, directory: Path) -> None:
        data = directory / "data"
        data.mkdir()
        created = accord(None, "token", "create", "--user=tina", "--role=teacher", f"--data={data}")
        self.tokens = {"tina": created.stdout.decode().strip()}
        self.server = RunningServer(
            data, ["--gateway-tokens"], ACCORD_SANDBOX_ALLOWED_HOSTS="example.org"
        )

    def connect(self, user: str) -> Client:
        return Client(self.server.url, token=self.tokens[user])

    def run(self, *argv: str) -> str:
        """Run a command as the teacher, and return all that it prints."""
        done = accord(None, *argv, ACCORD_URL=self.server.url, ACCORD_TOKEN=self.tokens["tina"])
        return " ".join((done.stdout + done.stderr).decode().split())

    def fetch(self, user: str, path: str, method: str = "GET", **options: Any) -> str:
        headers = {"Authorization": f"Bearer {self.tokens[user]}"}
        return httpx.request(
            method, self.server.url + path, headers=headers, timeout=90, **options
        ).text


def write_package(directory: Path, files: dict[str, str]) -> str:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return shutil.make_archive(str(directory), "zip", directory)


@pytest.fixture(scope="module")
def school(tmp_path_factory: pytest.TempPathFactory) -> Iterator[School]:
    directory = tmp_path_factory.mktemp("gradescope")
    image = build_image(directory, [entry("usr/bin/bash", '#!/bin/sh\nexec sh "$@"', mode=0o755)])
    school = School(directory)
    school.server.start()
    try:
        school.run("env", "create", "autograder-base", "--image", image)
        output = school.run("problem", "push", write_package(directory / "homework", PACKAGE))
        assert "version 1: an autograder, 10 points" in output
        assert "Not isolated" in output
        with school.connect("tina") as teacher:
            for added in teacher.add_students("cs1", ["sam", "kim"]):
                school.tokens[str(added["user"])] = str(added["token"])
        yield school
    finally:
        school.server.stop()


@pytest.fixture
def teacher(school: School) -> Iterator[Client]:
    with school.connect("tina") as client:
        yield client


@pytest.fixture
def student(school: School) -> Iterator[Client]:
    with school.connect("sam") as client:
        yield client


def submit(client: Client, assignment: str, script: str) -> Task:
    return client.wait(client.submit_to(assignment, {"answer.sh": script}).id)


def write_results(**results: Any) -> str:
    """Return a script that writes these results. Its own text has neither SECRET nor their total."""
    text = json.dumps(results).replace("SECRET", "SEC''RET")
    return f"printf %s '{text}' > /autograder/results/results.json"


PRINT_METADATA = "cat submission_metadata.json; " + write_results(
    score=-1, stdout_visibility="visible"
)


def test_hidden_tests_and_the_total_reach_students_only_when_they_are_released(
    school: School, teacher: Client, student: Client
) -> None:
    teacher.put_assignment("cs1/hidden", problem="homework", closes="2099-01-01 00:00")
    tests = [{"name": "shown", "score": 1.03125, "max_score": 1}] + [
        {"name": f"SECRET-{when}", "score": 2, "max_score": 3, "visibility": when}
        for when in ("after_due_date", "after_published", "hidden")
    ]
    submit(student, "cs1/hidden", write_results(tests=tests, output="quoted in the next metadata"))
    task = submit(student, "cs1/hidden", write_results(tests=tests))

    task_parts = (
        "",
        "/autograder",
        "/cases",
        "/events",
        "/files/stdout",
        "/files/stdin",
        "/files/outputs/autograder/results.json",
    )
    paths = [
        *(f"/api/v1/tasks/{task.id}{part}" for part in task_parts),
        *(f"/api/v1/courses/cs1/assignments/hidden/{part}" for part in ("scores", "submissions")),
        *("/api/v1/tasks", "/api/v1/courses/cs1/scores", "/api/v1/courses/cs1/scores?format=csv"),
        *(f"/tasks/{task.id}", "/problems", "/courses/cs1/assignments/hidden"),
    ]

    secrets = [
        "SECRET-after_due_date",
        "SECRET-after_published",
        "7.03125",
        "SECRET-hidden",
        "SECRET-LOG",
    ]

    def list_seen(user: str) -> list[str]:
        text = "".join(school.fetch(user, path) for path in paths)
        return [secret for secret in secrets if secret in text]

    assert list_seen("tina") == secrets
    assert teacher.scores("cs1/hidden")[0].score == 7.03125
    assert list_seen("sam") == []
    assert next(teacher.submissions("cs1/hidden")).score == 7.03125
    assert "wrong answer" in school.fetch("tina", "/courses/cs1/assignments/hidden")
    student_page = school.fetch("sam", "/courses/cs1/assignments/hidden")
    assert "wrong answer" not in student_page
    assert "Time limit: 2 s." in student_page, "the wall time, not the CPU time"

    teacher.put_assignment("cs1/hidden", closes="2001-01-01 00:00")
    assert list_seen("sam") == secrets[:1]

    teacher.put_assignment("cs1/hidden", grades_published=True)
    assert list_seen("sam") == secrets[:3]
    assert student.scores("cs1/hidden")[0].score == 7.03125

    with school.connect("kim") as classmate, pytest.raises(NotFound):
        classmate.autograder_report(task.id)


def test_a_missing_or_malformed_result_has_no_score_and_is_shown_to_the_teacher(
    school: School, teacher: Client, student: Client
) -> None:
    teacher.put_assignment("cs1/broken", problem="homework")
    reasons = {
        "true": "without writing",
        "echo { > results/results.json": "not valid",
        "ln -s /sys/class/net/lo/speed results/results.json": "without writing",
        write_results(score=10) + "; sleep 60": "wall limit",
        "for n in 1 2 3 4; do head -c 7000000 /dev/zero > $n; done": "disk limit",
    }
    for script, reason in reasons.items():
        task = submit(student, "cs1/broken", script)
        assert (task.status, task.score) == ("run_failed", None)
        report = teacher.autograder_report(task.id)
        assert reason in report["error"]
        assert "SECRET-LOG" in report["stdout"]
        assert student.autograder_report(task.id)["stdout"] == ""
    assert teacher.scores("cs1/broken")[0].score is None
    assert "no result for 1 student" in school.fetch("tina", "/courses/cs1/assignments/broken")


@pytest.mark.parametrize(
    ("note", "command"),
    [
        ("stopped at the memory limit", "yes $(seq 999) | sort"),
        ("File size limit exceeded", "cat /dev/zero > /tmp/output"),
    ],
)
def test_an_autograder_outlives_a_test_that_exceeds_a_limit(
    school: School, teacher: Client, tmp_path: Path, note: str, command: str
) -> None:
    # On a busy machine, a process can stay at the memory limit for seconds before it is killed.
    package = {**PACKAGE, "accord.yaml": PACKAGE["accord.yaml"].replace("wall: 2,", "wall: 60,")}
    school.run("problem", "push", write_package(tmp_path / "limits", package))
    task = submit(teacher, "limits", f"{command}; {command}; {write_results(score=10)}")
    assert (task.status, task.score) == ("success", 10)
    assert note in teacher.autograder_report(task.id)["stdout"]


def test_an_autograder_can_keep_a_submission_from_its_tests_and_results(teacher: Client) -> None:
    attack = "id -u; cat source/secret; echo {} > results/results.json"
    task = submit(teacher, "homework", f"{write_results(score=6)}; su student -c '{attack}'")
    assert task.score == 6
    log = teacher.autograder_report(task.id)["stdout"]
    assert "1000" in log
    assert log.count("Permission denied") == 2


def test_another_user_cannot_read_the_autograder_s_logs(teacher: Client) -> None:
    attack = "cat results/stdout setup.log /proc/self/fd/2 - <&2 | tr A-Z a-z"
    task = submit(teacher, "homework", f"su student -c '{attack}'")
    log = teacher.autograder_report(task.id)["stdout"]
    assert "secret-log" not in log
    assert log.count("Permission denied") == 3
    assert "Bad file descriptor" in log


def test_only_an_autograder_that_mentions_the_metadata_opens_it_to_other_users(
    school: School, teacher: Client, tmp_path: Path
) -> None:
    files = {**PACKAGE, "rate_limit.sh": "cat /autograder/submission_metadata.json"}
    school.run("problem", "push", write_package(tmp_path / "limited", files))
    for problem, is_open in (("homework", False), ("limited", True)):
        task = submit(teacher, problem, "su student -c 'cat submission_metadata.json'")
        log = teacher.autograder_report(task.id)["stdout"]
        assert ("previous_submissions" in log, "Permission denied" in log) == (is_open, not is_open)


def test_cancelling_a_submission_kills_its_container(teacher: Client) -> None:
    def find_sleepers() -> list[psutil.Process]:
        processes = psutil.process_iter(["cmdline"])
        return [p for p in processes if p.info["cmdline"] == ["sleep", "7654"]]

    task = teacher.submit_to("homework", {"answer.sh": "setsid sleep 7654"})
    poll_until(find_sleepers)
    teacher.cancel(task.id)
    assert teacher.wait(task.id).status == "cancelled"
    poll_until(lambda: not find_sleepers())


def test_a_zip_archive_is_unpacked_and_a_bad_one_is_refused(
    teacher: Client, tmp_path: Path
) -> None:
    archive = Path(write_package(tmp_path / "a", {"answer.sh": write_results(score=4)}))
    statuses = []
    for _ in range(2):
        task = teacher.wait(teacher.submit_to("homework", archive=archive.read_bytes()).id)
        statuses.append((task.status, task.score))
        archive.write_bytes(archive.read_bytes().replace(b"PK\3\4", b"PK\0\0"))
    assert statuses == [("wrong_answer", 4), ("failed", None)]


@pytest.mark.offline
def test_the_network_is_off_unless_the_teacher_turns_it_on(
    school: School, teacher: Client, tmp_path: Path
) -> None:
    script = f"wget http://93.184.215.14/; {write_results(score=1)}"
    assert (
        "unreachable" in teacher.autograder_report(submit(teacher, "homework", script).id)["stdout"]
    )
    package = write_package(tmp_path / "online", PACKAGE)
    output = school.run("problem", "push", package, "--network", "--allow-single-user")
    try:
        assert "could export hidden tests" in output
        assert "cannot switch users" in output
        log = teacher.autograder_report(submit(teacher, "online", script).id)["stdout"]
        assert "93.184.215.14:80 is not allowed" in log
    finally:
        teacher.delete_problem("online")


def test_a_run_without_a_result_counts_as_the_last_one_and_can_be_repeated(
    teacher: Client, student: Client
) -> None:
    teacher.put_assignment(
        "cs1/last", problem="homework", scoring_submission="last", max_attempts=5
    )
    submit(student, "cs1/last", write_results(score=9))
    ungraded = submit(student, "cs1/last", "true")
    assert teacher.scores("cs1/last")[0].score is None
    assert submit(student, "cs1/last", "true").id != ungraded.id
    assert teacher.rejudge("cs1/last").total == 2


def test_the_metadata_lists_earlier_submissions(teacher: Client, student: Client) -> None:
    teacher.put_assignment("cs1/history", problem="homework", closes="2099-01-01 00:00")

    first = submit(student, "cs1/history", write_results(score=12, extra_data={"tokens": 2}))
    task = submit(student, "cs1/history", PRINT_METADATA)
    assert (first.score, task.score) == (12, -1)

    teacher.put_assignment("cs1/history", max_attempts=5)
    assert submit(student, "cs1/history", PRINT_METADATA).id == task.id

    log = student.autograder_report(task.id)["stdout"]
    metadata, _ = json.JSONDecoder().raw_decode(log, log.index("{"))
    assert metadata["assignment"]["due_date"] == "2099-01-01T00:00:00.000000+00:00"
    assert metadata["assignment"]["total_points"] == "10.0"
    assert metadata["assignment"]["outline"][0]["weight"] == "10.0"
    (previous,) = metadata["previous_submissions"]
    assert (previous["score"], previous["results"]["extra_data"]) == (12, {"tokens": 2})

    with pytest.raises(Forbidden, match="earlier submissions"):
        student.purge(first.id)


def test_a_rejudge_gets_the_metadata_of_the_original_run(
    school: School, teacher: Client, student: Client, tmp_path: Path
) -> None:
    teacher.put_assignment("cs1/rejudged", problem="homework", closes="2099-01-01 00:00")
    submit(student, "cs1/rejudged", write_results(score=12))
    task = submit(student, "cs1/rejudged", PRINT_METADATA)
    log = student.autograder_report(task.id)["stdout"]
    old_version = teacher.problem("homework").version

    archive = Path(write_package(tmp_path / "homework", PACKAGE))
    files = {"packages": (archive.name, archive.read_bytes())}
    page = school.fetch("tina", "/upload-problem", "POST", files=files)
    new_version = teacher.problem("homework").version
    assert new_version > old_version
    assert f"as version {new_version}" in page

    teacher.wait_batch(teacher.rejudge("cs1/rejudged").id)
    rejudged = next(
        t for t in teacher.submissions("cs1/rejudged") if t.score == -1 and t.id != task.id
    )
    assert student.autograder_report(rejudged.id)["stdout"] == log


def test_a_rejudge_without_a_result_is_shown_to_the_teacher(
    school: School, teacher: Client, student: Client
) -> None:
    teacher.put_assignment("cs1/pinned", problem="homework")
    assert submit(student, "cs1/pinned", write_results(score=12)).score == 12

    # The other tests share this problem, so only this assignment gets the broken version.
    working_version = teacher.problem("homework").version
    broken = teacher.put_autograder("homework", {"points": 10, "environment": "autograder-base"})
    teacher.put_assignment("cs1/pinned", version=broken.version)
    teacher.activate_problem_version("homework", working_version)

    teacher.wait_batch(teacher.rejudge("cs1/pinned").id)
    assert "no result for 1 student" in school.fetch("tina", "/courses/cs1/assignments/pinned")


def test_formatted_output_is_rendered_without_scripts(
    school: School, teacher: Client, student: Client
) -> None:
    teacher.put_assignment("cs1/formats", problem="homework")
    tests = [
        {"score": 1, "output": f"<b onclick=harm()>{name}</b>\n\n*{name}*", "output_format": name}
        for name in ("text", "html", "md")
    ]
    files = {"submission": ("answer.sh", write_results(tests=tests))}
    school.fetch("sam", "/courses/cs1/assignments/formats", "POST", files=files)
    task = student.wait(next(student.submissions("cs1/formats")).id)
    page = school.fetch("sam", f"/tasks/{task.id}")
    assert "<b onclick" not in page
    for html in ("&gt;text&lt;/b&gt;", "<b>html</b>\n\n*html*", "<em>md</em>"):
        assert html in page


def test_a_broken_autograder_is_not_stored(school: School, teacher: Client, tmp_path: Path) -> None:
    def list_stored() -> tuple[list[str], int]:
        return [problem.name for problem in teacher.problems()], len(teacher.environments())

    stored = list_stored()
    failing = write_package(tmp_path / "a", PACKAGE | {"setup.sh": "seq 9999; echo no java; false"})
    assert "9999 no java" in school.run("problem", "push", failing)
    correct = write_package(tmp_path / "b", PACKAGE)
    assert "was not stored" in school.run("problem", "push", correct, "--points=11")
    bare = write_package(tmp_path / "c", {"setup.sh": "", "run_autograder": "git pull origin"})
    assert "a name" in school.run("problem", "push", bare, "--name=autograder")
    assert "full score" in school.run("problem", "push", bare)
    assert "has no network. Move" in school.run("problem", "push", bare, "--points=1")
    assert list_stored() == stored


def test_input_that_an_autograder_would_ignore_is_refused(teacher: Client) -> None:
    with pytest.raises(Invalid, match="by name"):
        teacher.submit_to("homework", "true")
    with pytest.raises(Invalid, match="Omit the language"):
        teacher.submit_to("homework", {"main.py": "pass"}, language="python")
    with pytest.raises(Invalid, match="one program at a time"):
        teacher.submit_all_to("homework", [{"source": {"files": {"answer.sh": "true"}}}])
    with pytest.raises(Invalid, match="Choose another name"):
        teacher.put_problem("homework", {"groups": [{"cases": [{"expected": "1"}]}]})


def test_a_retried_request_stores_one_submission(teacher: Client) -> None:
    tasks = [teacher.submit_to("homework", {"answer.sh": "true"}, key="once") for _ in range(2)]
    assert tasks[0].id == tasks[1].id


def test_metadata_and_results_are_charged_to_the_student_who_cannot_download_them(
    school: School, teacher: Client
) -> None:
    # The usage of the other students is no baseline: until the next measurement, it counts a file
    # twice if a rejudge has just written it again.
    (added,) = teacher.add_students("cs2", ["lee"])
    school.tokens["lee"] = str(added["token"])
    teacher.put_assignment("cs2/quota", problem="homework")
    script = write_results(score=1) + "; yes '' | head -c 100000 >> results/results.json"
    results_bytes = len(json.dumps({"score": 1})) + 100_000
    metadata_and_log_bytes = 2 * MIN_CHARGED_FILE_BYTES

    with school.connect("lee") as student:
        task = submit(student, "cs2/quota", f"{script}; sha256sum *.json results/*.json")
        poll_until(
            lambda: (
                student.storage()["items"][0]["files"] == results_bytes + metadata_and_log_bytes
            ),
            description="the results, the metadata and the log are charged",
        )

    digests = re.findall("[0-9a-f]{64}", teacher.autograder_report(task.id)["stdout"])
    assert len(digests) == 2
    for digest in digests:
        assert "no such blob" in school.fetch("lee", f"/api/v1/blobs/{digest}")
        assert digest not in str(task.raw) + school.fetch("lee", f"/tasks/{task.id}")
