"""The text of users' files."""

import io
import random  # noqa: TID251  # the run's seed sets it for each test

import pytest

from accord.client.files.text import BadText, TextDecoder, decode_text, read_lines

ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_mark_decides_wherever_the_chunks_end(encoding):
    for _ in range(100):
        lines = ["".join(random.choices("a Łя山😀\f", k=random.randint(1, 5))) for _ in range(3)]
        data = ("\ufeff" + random.choice(["\n", "\r\n", "\r"]).join(lines)).encode(encoding)
        cuts = sorted(random.choices(range(len(data) + 1), k=4))

        decoder = TextDecoder("f")
        parts = [data[start:end] for start, end in zip([0, *cuts], [*cuts, None], strict=True)]
        text = "".join(decoder.decode(part, is_last=False) for part in parts)

        assert text + decoder.decode(b"", is_last=True) == "\n".join(lines)


@pytest.mark.parametrize(
    ("data", "line"),
    [
        ("a\r\nb\r\nŁucja".encode("cp1250"), 3),
        ("a\rZoë".encode("mac_roman"), 2),
        ("a\n".encode("utf-16-le"), 1),
        ("a\nb".encode("utf-16") + b"\0", 2),
        ("é".encode()[:1], 1),
        (b"a\n" * 100_000 + b"\xff", 100_001),
    ],
    ids=["Windows", "Mac", "no mark", "cut UTF-16", "cut UTF-8", "late"],
)
def test_anything_else_is_refused_by_its_line(data, line):
    for read in (
        lambda: decode_text(data, "f.csv"),
        lambda: [*read_lines(io.BytesIO(data), "f.csv")],
    ):
        with pytest.raises(BadText, match=f"^f.csv, line {line}: .* Save the file as UTF-8"):
            read()


def test_only_line_breaks_end_a_line_and_a_long_one_is_refused_early():
    long_line = "\N{LINE SEPARATOR}" + "a" * 200_000 + "\n"
    assert [*read_lines(io.BytesIO(f"{long_line}b".encode()), "f")] == [long_line, "b"]

    stream = io.BytesIO(b"a\n" + b"b" * 1_000_000)
    with pytest.raises(BadText, match="line 2: it has over 100 characters"):
        [*read_lines(stream, "f", 100)]
    assert stream.tell() < 100_000
