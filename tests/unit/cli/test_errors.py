"""Expected failures are reported as such, in one tidy line."""

import pytest

from accord.cli.errors import CliError, report_error
from accord.cli.user.batch_params import read_json_object


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (TimeoutError("Task 1 is still pending."), "Task 1 is still pending."),
        (TimeoutError(), "The operation timed out. Try again."),
        (OSError("Not a gzipped file"), "Not a gzipped file"),
        (UnicodeEncodeError("utf-8", "a\udcff", 1, 2, ""), "'\\udcff' is not valid utf-8."),
        (UnicodeDecodeError("utf-8", b"a\xff", 1, 2, ""), "b'\\xff' is not valid utf-8."),
        (
            CliError("No start: it is busy.. See ../a or 1..3"),
            "No start: it is busy. See ../a or 1..3",
        ),
    ],
)
def test_an_expected_error_is_not_called_unexpected(error, expected, capsys):
    assert report_error(error) == 1
    assert capsys.readouterr().err.startswith(f"accord: {expected}")


def test_deeply_nested_json_is_invalid(tmp_path):
    path = tmp_path / "deep.json"
    path.write_text("[" * 200_000)
    with pytest.raises(CliError, match="not valid JSON"):
        read_json_object(str(path))
