"""The API tokens in ``judicator.token_dir``."""

import pytest
from msgspec.structs import replace

from accord.cli.admin.users import import_token_files
from accord.core.model.errors import Invalid
from accord.core.model.user import Role, User, hash_token
from tests.support.clock import FakeClock
from tests.support.memory.store import MemoryStore

SECRET = "a" * 32


@pytest.fixture
def store() -> MemoryStore:
    return MemoryStore(FakeClock())


def test_a_token_is_stored_once_and_stays_revoked(tmp_path, store):
    (tmp_path / "..data").mkdir()
    (tmp_path / "ada.l.reader").write_text(f"{SECRET}\n")
    import_token_files(store, tmp_path)
    (token,) = store.tokens()
    assert (token.user, token.role, token.hash) == ("ada.l", Role.READER, hash_token(SECRET))
    revoked = replace(token, revoked=store.now())
    store.put_token(revoked, User(name=token.user))
    import_token_files(store, tmp_path)
    assert store.tokens() == [revoked]


@pytest.mark.parametrize(("name", "secret"), [("ada.king", SECRET), ("ada.admin", "short")])
def test_an_unknown_role_or_a_short_token_is_refused(tmp_path, store, name, secret):
    (tmp_path / name).write_text(secret)
    with pytest.raises(Invalid, match=r"USER\.ROLE"):
        import_token_files(store, tmp_path)
