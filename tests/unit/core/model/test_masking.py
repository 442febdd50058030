from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as some

from accord.core.model.masking import SecretMasker, mask_secrets
from accord.core.model.spec import Secret, secrets_of
from tests.support.builders import make_step

LONG_SECRET = "".join(chr(ord("a") + n * n % 26) + str(n) for n in range(300))


def mask_stream(chunks: list[bytes], secrets: list[str], *, cut: bool = False) -> bytes:
    output: list[bytes] = []
    masker = SecretMasker(secrets, output.append)
    for chunk in chunks:
        masker(chunk)
    masker.end(truncated=cut)
    return b"".join(output)


@pytest.mark.parametrize(
    ("text", "secrets", "expected"),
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
def test_secrets_are_masked_across_any_chunk_boundary(text, secrets, expected):
    assert mask_secrets(text, secrets) == expected
    data = text.encode()
    for offset in range(len(data)):
        assert mask_stream([data[:offset], data[offset:]], secrets) == expected.encode()
    assert (
        mask_stream([data[offset : offset + 1] for offset in range(len(data))], secrets)
        == expected.encode()
    )


def test_a_long_secret_is_masked_whole():
    assert set(mask_secrets(f"{LONG_SECRET}", [LONG_SECRET])) == {"*"}


def test_only_a_possible_secret_prefix_is_buffered():
    output: list[bytes] = []
    masker = SecretMasker(["hunter2"], output.append)
    masker(b"name: ")
    masker(b"password: hun")
    assert output == [b"name: ", b"password: "]
    masker(b"dred")
    assert b"".join(output) == b"name: password: hundred"


def test_secret_prefix_at_the_end_of_truncated_output_is_masked():
    assert mask_stream([b"it is hunt"], ["hunter2"], cut=True) == b"it is ***"
    assert mask_stream([b"it is over"], ["hunter2"], cut=True) == b"it is over"


@given(some.lists(some.text("ab", max_size=9)), some.lists(some.text("ab", min_size=4, max_size=6)))
def test_overlapping_secrets_never_leak(chunks, secrets):
    whole = "".join(chunks)
    output = mask_stream([chunk.encode() for chunk in chunks], secrets).decode()
    assert output == mask_secrets(whole, secrets)
    assert not any(secret in output for secret in secrets)


def naive_mask(data: bytes, secrets: list[bytes], *, cut: bool) -> bytes:
    """Reference implementation: at each byte, mask the longest secret that starts there."""
    output, offset = b"", 0
    while rest := data[offset:]:
        if cut and any(secret.startswith(rest) and secret != rest for secret in secrets):
            return output + b"***"
        size = max((len(secret) for secret in secrets if rest.startswith(secret)), default=0)
        output += b"***" if size else rest[:1]
        offset += size or 1
    return output


@given(
    some.lists(some.text("abc", max_size=9)),
    some.lists(some.text("abc", min_size=4, max_size=9)),
    some.booleans(),
)
def test_masker_agrees_with_naive_implementation(chunks, secrets, cut):
    data = [chunk.encode() for chunk in chunks]
    expected = naive_mask(b"".join(data), [secret.encode() for secret in secrets], cut=cut)
    assert mask_stream(data, secrets, cut=cut) == expected


@pytest.mark.parametrize("also", [[], ["aaaa"]], ids=["nothing found", "found everywhere"])
@pytest.mark.timeout(40)  # it takes a fifth of a second; by trying each secret, a minute
def test_secrets_with_a_common_prefix_are_not_slower(also):
    secrets = ["a" * 250 + f"{number:03}" for number in range(99)] + also
    output = mask_stream([b"a" * (64 << 10)] * 16, secrets)
    assert len(output) == (1 << 20) * (3 if also else 4) // 4


def test_secret_values_are_collected_from_step_environments():
    step = make_step(env={"A": "one", "B": Secret(secret="two")})
    assert secrets_of(step, None) == ("two",)
