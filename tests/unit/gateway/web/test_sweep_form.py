"""Starting a sweep on the website."""

from __future__ import annotations

import html
import io

import pytest

from accord.core.model.user import Role
from tests.support.site import Site

FORM = {
    "language": "python",
    "source": "print('{n}')\r\n",
    "parameters": "n=1..3\r\n\r\nmode=fast,exact ",
    "args": "{n}",
    "stdin": "{mode}\r\n",
}


def test_form_creates_a_task_for_each_combination(site: Site) -> None:
    upload = (io.BytesIO(b"int main() {}"), "main.cpp")
    options = {"name": "grid", "wall": "7", "outputs": "*.png", "files": upload}
    response = site.post("/batches/new", data=FORM | options)
    batch = site.get(f"/api/v1{response.location}").json or {}
    assert (batch["name"], batch["total"]) == ("grid", 6)
    spec = site.executor.take().task.spec
    assert spec.execute.stdin is not None
    assert (spec.execute.args, spec.execute.stdin.inline) == (("1",), b"fast\n")
    assert (spec.language, spec.outputs, spec.execute.limits.wall) == ("cpp", ("*.png",), 7)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"parameters": ""}, "at least one parameter"),
        ({"parameters": "n=1-9"}, "For a range write 1..9"),
        ({"parameters": f"n=1..{'9' * 5000}"}, "is not a range"),
        ({"parameters": "n=1..999999999999\nmode=a"}, "Split them"),
        ({"args": ""}, "Write {n} in its arguments"),
        ({"args": "{n}\n{m}"}, "there is no parameter m"),
        ({"memory": "much"}, "is not a size"),
    ],
    ids=range(7),
)
def test_mistake_is_explained_and_the_input_kept(
    site: Site, changes: dict[str, str], message: str
) -> None:
    response = site.post("/batches/new", data=FORM | changes)
    assert response.status_code == 422
    assert message in html.unescape(response.text)
    assert "print('{n}')" in html.unescape(response.text)
    assert (site.get("/api/v1/batches").json or {})["items"] == []


def test_reader_cannot_start_a_sweep(auth_site: Site) -> None:
    reader = auth_site.token("ann", Role.READER)
    assert "/batches/new" not in auth_site.get("/batches", token=reader).text
    assert auth_site.post("/batches/new", data=FORM, token=reader).status_code == 403
