"""What a course keeps of its class lists: their columns, and its members' names and sections."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from accord.apps.problems.model.class_lists import find_columns, respell
from accord.apps.problems.model.course import Member, check_table_size
from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName

MAX_ROSTER_BYTES = 3 << 20
_SIGN_IN_LINK_PART = "/sign-in#"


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
    """Return a roster with the columns of all rows. Raises Invalid if it is too large.

    Passwords, tokens and sign-in links are left out. Every grader could read them.
    """
    secret_columns = {
        column
        for row in rows.values()
        for column, cell in row.items()
        if column.strip().lower() in ("token", "password") or _SIGN_IN_LINK_PART in cell
    }
    all_columns = dict.fromkeys(column for row in rows.values() for column in row)
    columns = tuple(column for column in all_columns if column not in secret_columns)
    check_table_size(len(rows), len(columns))
    return Roster(
        columns=columns,
        rows={user: tuple(row.get(column, "") for column in columns) for user, row in rows.items()},
    )


def merge_rosters(old: Roster, new: Roster, members: Collection[UserName]) -> Roster:
    """Return the rows and profiles of ``members``, with the values of ``new`` replacing those of ``old``.

    A name or section that was edited by hand stays, unless the class list itself has changed it.
    """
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
        was_listed = _extract_profile(_cells_of(old, user))
        listed = new.profile_of(user)
        profile = new.profiles.get(user) or Profile(
            _merge_field(before.name, was_listed.name, listed.name),
            _merge_field(before.section, was_listed.section, listed.section),
        )
        if profile != Profile() or user in merged.rows:
            profiles[user] = profile
    return msgspec.structs.replace(merged, profiles=profiles)


def _merge_field(current: str, was_listed: str, listed: str) -> str:
    if not was_listed:
        return current or listed
    return current if listed in ("", was_listed) else listed


def update_profile(profile: Profile, member: Member) -> Profile:
    """Return a profile with the fields that ``member`` gives."""
    return Profile(
        profile.name if member.name is None else member.name.strip(),
        profile.section if member.section is None else member.section.strip(),
    )


def _extract_profile(row: Mapping[str, str]) -> Profile:
    columns = find_columns(tuple(row))
    sections = filter(None, (row[heading] for heading in columns.sections))
    return Profile(columns.read_name(row), next(sections, ""))


def _cells_of(roster: Roster, user: UserName) -> dict[str, str]:
    return dict(zip(roster.columns, roster.rows.get(user, ()), strict=False))


def check_address_unchanged(roster: Roster, user: UserName) -> None:
    """Raise Invalid if the listed email address had to be altered to make a valid user name.

    For example, a+b@x.org becomes a-b@x.org, which may be another person's address.
    """
    row = _cells_of(roster, user)
    spellings = [
        text for text in (*row.values(), _extract_profile(row).name) if respell(text) == user
    ]
    if spellings and user not in map(str.lower, spellings):
        listed = spellings[0]
        raise Invalid(
            f"{listed[:100]} cannot be a user name, and {user} may be somebody else. Remove this person "
            "from the list, and add the user name that they see after signing in.",
            field="students",
        )
