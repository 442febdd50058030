"""Class lists: read the exports of Moodle, Canvas and spreadsheets, and derive a user name for each row."""

from __future__ import annotations

import codecs
import csv
import io
import itertools
import re
import unicodedata
from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from accord.apps.problems.model.course import MAX_MEMBERS, Member, check_table_size
from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName, validate_name

MAX_ROSTER_BYTES = 3 << 20

_LOGIN_COLUMNS = ("user", "login", "username", "sisloginid", "loginid")
_EMAIL_COLUMNS = ("email", "emailaddress", "mail")
_NAME_COLUMNS = (
    ("name",),
    ("fullname",),
    ("student",),
    ("firstname", "lastname"),
    ("firstname", "surname"),
)
"""The headings of the columns that may hold a person's name, in order of preference, in lower case
and without spaces or punctuation.
"""
_SECTION_COLUMNS = ("section", "sections", "group", "groups")
_HEADINGS = frozenset(itertools.chain(_LOGIN_COLUMNS, _EMAIL_COLUMNS, *_NAME_COLUMNS))
_CANVAS_PSEUDO_STUDENTS = frozenset({"", "Points Possible", "Student, Test", "Test Student"})
"""Canvas adds rows for the posting policy, the maximum points and the teacher's "student view"."""
_SPELLINGS = str.maketrans(
    {"ø": "o", "æ": "ae", "œ": "oe", "ł": "l", "đ": "d", "ð": "d", "þ": "th", "\u0131": "i"}
    | {"'": "", "\u2019": "", ",": " ", "+": "-"}
)
"""Letters that Unicode does not decompose, and punctuation that user names cannot have."""


class Profile(msgspec.Struct, frozen=True, array_like=True):
    """What a course knows about a member."""

    name: str = ""
    section: str = ""


class Roster(msgspec.Struct, frozen=True, kw_only=True):
    """The columns of a course's class lists, kept for the export of scores, and its members' profiles."""

    columns: tuple[str, ...] = ()
    rows: Mapping[UserName, tuple[str, ...]] = {}
    """Each user's row of the class list, with one cell per column."""
    profiles: Mapping[UserName, Profile] = {}

    def profile_of(self, user: UserName) -> Profile:
        """Return a member's name and section, from their profile or else from the class list."""
        return self.profiles.get(user) or _extract_profile(_cells_of(self, user))


def build_roster(rows: Mapping[UserName, Mapping[str, str]]) -> Roster:
    """Return a roster with the columns of all rows. Raises Invalid if it is too large."""
    columns = tuple(dict.fromkeys(column for row in rows.values() for column in row))
    check_table_size(len(rows), len(columns))
    return Roster(
        columns=columns,
        rows={user: tuple(row.get(column, "") for column in columns) for user, row in rows.items()},
    )


def merge_rosters(old: Roster, new: Roster, members: Collection[UserName]) -> Roster:
    """Return the rows and profiles of ``members``, with the values of ``new`` replacing those of ``old``."""
    merged = build_roster(
        {
            user: _cells_of(old, user) | _cells_of(new, user)
            for user in members
            if user in old.rows or user in new.rows
        }
    )
    profiles = {}
    for user in members:
        before = old.profile_of(user)
        listed = new.profile_of(user)
        profile = new.profiles.get(user) or Profile(
            listed.name or before.name, listed.section or before.section
        )
        if profile != Profile() or user in merged.rows:
            profiles[user] = profile
    return msgspec.structs.replace(merged, profiles=profiles)


def update_profile(profile: Profile, member: Member) -> Profile:
    """Return a profile with the fields that ``member`` gives."""
    return Profile(
        profile.name if member.name is None else member.name.strip(),
        profile.section if member.section is None else member.section.strip(),
    )


def _extract_profile(row: Mapping[str, str]) -> Profile:
    cells = {_simplify(column): cell for column, cell in row.items() if cell}
    sections = (cells[column] for column in _SECTION_COLUMNS if column in cells)
    return Profile(next(_full_names(cells), ""), next(sections, ""))


def _full_names(cells: Mapping[str, str]) -> Iterator[str]:
    for columns in _NAME_COLUMNS:
        if all(column in cells for column in columns):
            yield " ".join(cells[column] for column in columns).strip()


def _cells_of(roster: Roster, user: UserName) -> dict[str, str]:
    return dict(zip(roster.columns, roster.rows.get(user, ()), strict=False))


def decode_roster(data: bytes) -> str:
    """Decode a file in one of the encodings that spreadsheets write: UTF-8, UTF-16 or Windows-1252."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", "replace")
    if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        raise Invalid("The class list is a spreadsheet file. Export it as CSV.", field="students")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return data.decode("cp1252", "replace")


def parse_roster(text: str) -> list[dict[str, str]]:
    r"""Parse CSV with a header row. A list with one name per line needs none.

    Raises Invalid if the table is malformed or too large.

    >>> parse_roster("Name;Points\nAda;3")
    [{'Name': 'Ada', 'Points': '3'}]
    >>> parse_roster("ada\nbob")
    [{'user': 'ada'}, {'user': 'bob'}]
    """
    text = text.removeprefix("\ufeff").lstrip("\r\n")
    delimiter = max(",;\t", key=text.partition("\n")[0].count)
    lines = csv.reader(io.StringIO(text, newline=None), delimiter=delimiter)
    filled = ([cell.strip() for cell in line] for line in lines if "".join(line).strip())
    try:
        rows = list(itertools.islice(filled, MAX_MEMBERS + 2))
    except csv.Error as error:
        raise Invalid(f"The class list is not valid CSV: {error}.", field="students") from error
    if not rows:
        return []

    header = rows[0]
    check_table_size(len(rows) - 1, len(header))
    if len(header) == 1 and _simplify(header[0]) not in _HEADINGS:
        return [{"user": row[0]} for row in rows]
    if any(map(_is_email, header)):
        raise Invalid(
            "The class list has no header row. Add one, such as: name,email", field="students"
        )

    people = [
        dict(itertools.zip_longest(header, row[: len(header)], fillvalue="")) for row in rows[1:]
    ]
    if header[:2] == ["Student", "ID"]:
        return [row for row in people if row["Student"] not in _CANVAS_PSEUDO_STUDENTS]
    return [row for row in people if row.get("LastName") != "Points Possible"]


def extract_user_names(rows: Sequence[Mapping[str, str]]) -> list[UserName]:
    """Return a user name for each row. Raises Invalid for an unusable or duplicate name.

    The name is derived from the first of these that the row has: a login, an e-mail address, a
    name, the first column.

    >>> extract_user_names([{"Name": "Zoë Müller", "Points": "3"}])
    ['zoe.muller']
    >>> extract_user_names([{"Vorname": "Zoë", "E-Mail-Adresse": "Zoe@uni.example"}])
    ['zoe@uni.example']
    """
    row_by_user: dict[UserName, int] = {}
    for number, row in enumerate(rows, 1):
        user = _normalize_user_name(next(filter(None, _name_candidates(row)), ""), number)
        if user in row_by_user:
            raise Invalid(
                f"Students {row_by_user[user]} and {number} would both be the user {user}. Add a "
                "column 'user' with a different name for each."
            )
        row_by_user[user] = number
    return list(row_by_user)


def _name_candidates(row: Mapping[str, str]) -> Iterator[str]:
    cells = {_simplify(column): cell for column, cell in row.items()}
    yield from (cells.get(column, "") for column in (*_LOGIN_COLUMNS, *_EMAIL_COLUMNS))
    yield from filter(_is_email, row.values())  # Moodle translates its headings
    yield from _full_names(cells)
    yield next(iter(row.values()), "")


def _simplify(heading: str) -> str:
    return re.sub(r"[\W_]", "", heading.casefold())


def _is_email(text: str) -> bool:
    local, _, domain = text.partition("@")
    return bool(local) and "." in domain and " " not in text


def check_address_unchanged(roster: Roster, user: UserName) -> None:
    """Raise Invalid if the listed email address had to be altered to make a valid user name.

    For example, a+b@x.org becomes a-b@x.org, which may be another person's address.
    """
    listed = next(filter(None, _name_candidates(_cells_of(roster, user))), "")
    if listed.lower() != user == _respell(listed):
        raise Invalid(
            f"{listed[:100]} cannot be a user name, and {user} may be somebody else. Remove this person "
            "from the list, and add the user name that they see after signing in.",
            field="students",
        )


def _respell(text: str) -> str:
    decomposed = unicodedata.normalize("NFKD", text.casefold().translate(_SPELLINGS))
    return ".".join("".join(c for c in decomposed if not unicodedata.combining(c)).split())


def _normalize_user_name(text: str, number: int) -> UserName:
    try:
        return UserName(validate_name(_respell(text)))
    except Invalid as error:
        raise Invalid(
            f"Person {number} is listed as {text[:100]!r}, which makes no user name. Add a column 'user' "
            "with letters, digits or . _ @ -"
        ) from error
