from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as some

from accord.core.model.masking import Masker, masked
from accord.core.model.spec import Secret, secrets_of
from tests.support.builders import a_step

LONG = "".join(chr(ord("a") + n * n % 26) + str(n) for n in range(300))


def told(pieces: list[bytes], secrets: list[str], *, cut: bool = False) -> bytes:
    found: list[bytes] = []
    masker = Masker(secrets, found.append)
    for piece in pieces:
        masker(piece)
    masker.end(cut=cut)
    return b"".join(found)


@pytest.mark.parametrize(
    ("text", "secrets", "shown"),
    [
        ("key=hunter2;", ["hunter2"], "key=***;"),
        ("hunter2hunter2", ["hunter2"], "******"),
        ("hunter2", ["hunter2"], "***"),
        ("hunter", ["hunter2"], "hunter"),
        ("hunhunter2", ["hunter2"], "hun***"),
        ("abcdefgh", ["abcd", "abcdefg"], "***h"),
        ("abcdefx", ["abcd", "abcdefg"], "***efx"),
        ("first\nsecond", ["first\nsecond"], "***"),
        ("a.c+ abc+", ["a.c+"], "*** abc+"),
        ("100 ms", ["100"], "100 ms"),
        ("nothing", [], "nothing"),
    ],
)
def test_secrets_are_masked_wherever_the_text_is_cut(text, secrets, shown):
    assert masked(text, secrets) == shown
    data = text.encode()
    for at in range(len(data)):
        assert told([data[:at], data[at:]], secrets) == shown.encode()
    assert told([data[at : at + 1] for at in range(len(data))], secrets) == shown.encode()


def test_a_long_secret_is_masked_whole():
    assert set(masked(f"{LONG}", [LONG])) == {"*"}


def test_only_what_may_be_a_secret_is_held_back():
    found: list[bytes] = []
    masker = Masker(["hunter2"], found.append)
    masker(b"name: ")
    masker(b"password: hun")
    assert found == [b"name: ", b"password: "]
    masker(b"dred")
    assert b"".join(found) == b"name: password: hundred"


def test_where_a_text_was_cut_short_the_beginning_of_a_secret_is_masked():
    assert told([b"it is hunt"], ["hunter2"], cut=True) == b"it is ***"
    assert told([b"it is over"], ["hunter2"], cut=True) == b"it is over"


@given(some.lists(some.text("ab", max_size=9)), some.lists(some.text("ab", min_size=4, max_size=6)))
def test_no_secret_is_left_however_alike_they_are(pieces, secrets):
    whole = "".join(pieces)
    shown = told([piece.encode() for piece in pieces], secrets).decode()
    assert shown == masked(whole, secrets)
    assert not any(secret in shown for secret in secrets)


def one_by_one(data: bytes, secrets: list[bytes], *, cut: bool) -> bytes:
    """The plain way: at each byte, the longest secret that begins there."""
    shown, at = b"", 0
    while rest := data[at:]:
        if cut and any(secret.startswith(rest) and secret != rest for secret in secrets):
            return shown + b"***"
        size = max((len(secret) for secret in secrets if rest.startswith(secret)), default=0)
        shown += b"***" if size else rest[:1]
        at += size or 1
    return shown


@given(
    some.lists(some.text("abc", max_size=9)),
    some.lists(some.text("abc", min_size=4, max_size=9)),
    some.booleans(),
)
def test_the_same_is_masked_as_by_trying_each_secret_at_each_byte(pieces, secrets, cut):
    data = [piece.encode() for piece in pieces]
    expected = one_by_one(b"".join(data), [secret.encode() for secret in secrets], cut=cut)
    assert told(data, secrets, cut=cut) == expected


@pytest.mark.parametrize("also", [[], ["aaaa"]], ids=["nothing found", "found everywhere"])
@pytest.mark.timeout(40)  # it takes a fifth of a second; by trying each secret, a minute
def test_secrets_that_begin_alike_cost_no_more_than_others(also):
    secrets = ["a" * 250 + f"{number:03}" for number in range(99)] + also
    shown = told([b"a" * (64 << 10)] * 16, secrets)
    assert len(shown) == (1 << 20) * (3 if also else 4) // 4


def test_the_secrets_of_steps_are_their_values():
    step = a_step(env={"A": "one", "B": Secret(secret="two")})
    assert secrets_of(step, None) == ("two",)
