"""Reads the class lists of Moodle, Canvas and spreadsheets, and derives a user name for each row."""

from __future__ import annotations

import functools
import io
import itertools
import re
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from accord.apps.problems.model.course import MAX_MEMBERS, check_table_size
from accord.client.files.tables import Row, read_table
from accord.client.files.text import BadText, decode_text
from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName, validate_name

# The headings in other languages are Moodle's.
_LOGIN_HEADINGS = (
    *("login", "Username", "SIS Login ID", "Login ID", "NetID", "Anmeldename", "Nom d'utilisateur"),
    *("Nombre de usuario", "Identificação de usuário", "Nome de utilizador", "Gebruikersnaam"),
    *("Nazwa użytkownika", "Логин", "ユーザ名", "用户名"),
)
_ADDRESS_HEADINGS = (
    *("Emails", "Email addresses", "Adresse e-mail"),
    *("Email", "Email address", "mail", "Student email", "E-Mail-Adresse", "Adresse de courriel"),
    *(
        "Courriel",
        "Dirección de correo",
        "Dirección Email",
        "Correo electrónico",
        "Indirizzo email",
    ),
    *("Endereço de email", "E-mailadres", "Adres e-mail", "Адрес электронной почты"),
    *("メールアドレス", "电子邮件", "电子邮件地址", "邮箱"),
)
_NAME_HEADINGS = (
    *itertools.product(("Full name",)),
    *itertools.product(("First name",), ("Last name", "Surname")),
    *itertools.product(("Vorname", "First name"), ("Name",)),
    *itertools.product(("Name",), ("Last name", "Surname")),
    *itertools.product(("name", "Student", "Student name")),
    ("Vorname", "Nachname"),
    *itertools.product(("Prénom",), ("Nom", "Nom de famille")),
    *itertools.product(("Nombre", "Nombre(s)"), ("Apellido(s)", "Apellido")),
    *itertools.product(("Nome",), ("Sobrenome", "Apelido", "Cognome")),
    *(
        ("Voornaam", "Achternaam"),
        ("Imię", "Nazwisko"),
        ("Имя", "Фамилия"),
        ("姓", "名"),
        ("姓氏", "名字"),
    ),
)
"""The columns that together can give a person's name, in order of preference."""
_SECTION_HEADINGS = (
    *(
        "Section",
        "Sections",
        "Group",
        "Groups",
        "Gruppen",
        "Groupes",
        "Grupos",
        "Gruppi",
        "Groepen",
    ),
    *("Grupy", "Группы", "グループ", "小组"),
)
_HEADING_WORDS_PATTERN = re.compile(
    r"((student|participant|member|team|user|login|name|id|number|no|e?mail|addresse?|class|list|roster"
    r"|account|teilnehmer|studierende|matrikel(nummer)?|etudiant|alumno|estudiante)s?)+"
)
"""Words that head a column, but do not say whether it has the users."""
_ROUNDED_NUMBER_PATTERN = re.compile(r"\d([.,]\d+)?E\+\d+")
_HEADER_ADVICE = "Write a header, such as: name,email. Or call the column with the user names: user"
_CANVAS_PSEUDO_STUDENTS = ("", "Points Possible", "Student, Test", "Test Student")
"""Canvas adds rows for the posting policy, the maximum points and the teacher's "student view"."""
_SPELLINGS = str.maketrans(
    {"ø": "o", "æ": "ae", "œ": "oe", "ł": "l", "đ": "d", "ð": "d", "þ": "th", "\u0131": "i"}
    | {"'": "", "\u2019": "", ",": " ", "+": "-"}
)
"""Letters that Unicode does not decompose, and punctuation that user names cannot have."""


class ClassList(NamedTuple):
    """The people of a file, each with their cells by heading, and a sentence about the columns used."""

    rows: list[dict[str, str]]
    note: str


class Columns(NamedTuple):
    """The headings of a class list that have a meaning."""

    logins: tuple[str, ...]
    addresses: tuple[str, ...]
    name: tuple[str, ...]
    """The parts of a name."""
    sections: tuple[str, ...]

    def read_name(self, row: Mapping[str, str]) -> str:
        return " ".join(row[heading] for heading in self.name).strip()


@functools.lru_cache(16)
def find_columns(headings: tuple[str, ...]) -> Columns:
    """Recognize headings, whatever their case, accents, spaces and punctuation."""
    simplified = [(_simplify(heading), heading) for heading in headings]

    def select(*known: str) -> tuple[str, ...]:
        wanted = set(map(_simplify, known))
        return tuple(heading for key, heading in simplified if key in wanted)

    names = ([select(part) for part in parts] for parts in _NAME_HEADINGS)
    return Columns(
        logins=select("user") or select(*_LOGIN_HEADINGS),
        addresses=select(*_ADDRESS_HEADINGS),
        name=tuple(found[0] for found in next(filter(all, names), ())),
        sections=select(*_SECTION_HEADINGS),
    )


def _simplify(heading: str) -> str:
    return re.sub(r"[\W_]", "", unicodedata.normalize("NFKD", heading.casefold()))


def read_class_list(data: bytes, name: str) -> ClassList:
    r"""Read a table with a header, or a single column of users. Raises Invalid.

    >>> read_class_list(b"Name;Points\nAda;3", "class.csv")
    ClassList(rows=[{'Name': 'Ada', 'Points': '3'}], note='class.csv: users from Name, names from Name.')
    >>> read_class_list(b"ada\nbob", "class.csv").rows
    [{'user': 'ada'}, {'user': 'bob'}]
    """
    try:
        table = read_table(io.StringIO(decode_text(data, name)), name, _is_header)
        rows = list(itertools.islice(table.rows, MAX_MEMBERS + 1))
        check_table_size(len(rows), len(table.header.cells) if table.header else 1)
        if table.header is None:
            return _read_single_column(rows, name)
        return _read_columns(table.header, rows, name)
    except BadText as error:
        raise Invalid(str(error), field="students") from error


def _is_header(cells: Sequence[str]) -> bool:
    columns = find_columns(tuple(cells))
    return bool(columns.logins or columns.addresses or columns.name) and not any(
        map(_is_address, cells)
    )


def _read_single_column(rows: Sequence[Row], name: str) -> ClassList:
    for row in rows:
        if any(row.cells[1:]):
            raise BadText(
                name, row.line, f"it has several columns, but no known header. {_HEADER_ADVICE}"
            )

    users = [row.cells[0] for row in rows]
    if users and _may_be_heading(users[0], users[1:]):
        raise BadText(
            name,
            rows[0].line,
            f"{users[0][:100]!r} may be a heading. Begin the list with the header: user",
        )
    return ClassList([{"user": user} for user in users], f"{name}: a user in each line.")


def _may_be_heading(first: str, others: Sequence[str]) -> bool:
    """Return whether the first line of a list has a heading's words, or another form than the others."""
    if _is_address(first):
        return False
    if _HEADING_WORDS_PATTERN.fullmatch(_simplify(first)) or any(map(_is_address, others)):
        return True

    def describe(text: str) -> tuple[bool, ...]:
        return any(map(str.isdigit, text)), text.isdigit(), " " in text, text.islower()

    traits = zip(describe(first), *map(describe, others), strict=True)
    return len(others) > 1 and any(own not in rest for own, *rest in traits)


def _read_columns(header: Row, rows: Sequence[Row], name: str) -> ClassList:
    headings = header.cells
    if headings[0] in ("Student", "LastName") and "ID" in headings:
        name_width = headings.index("ID")
        rows = [
            row
            for row in rows
            if ", ".join(filter(None, row.cells[:name_width])) not in _CANVAS_PSEUDO_STUDENTS
        ]

    columns = find_columns(tuple(headings))
    meaningful = {heading for group in columns for heading in group}
    if repeated := next((h for h in meaningful if headings.count(h) > 1), None):
        raise BadText(name, header.line, f"two columns are called {repeated}. Rename one.")

    rows = [row for row in rows if row.cells != headings]  # two lists may have been joined
    candidates = columns.logins or _list_address_columns(headings, rows, columns.addresses)
    if len(candidates) > 1 or not set(candidates) <= {*columns.logins, *columns.addresses}:
        raise BadText(
            name,
            header.line,
            f"it is unclear which column has the users: {', '.join(candidates)[:200]}. "
            "Call that column: user",
        )

    counts = Counter[str]()
    keys = []
    for heading in headings:
        counts[heading] += 1
        keys.append(
            f"{heading} ({counts[heading]})" if heading and counts[heading] > 1 else heading
        )

    people = [dict(itertools.zip_longest(keys, row.cells, fillvalue="")) for row in rows]
    for row, person in zip(rows, people, strict=True):
        heading, text = _find_user(person)
        if heading in columns.addresses and not _is_address(text):
            problem = f"{text[:100]!r} is not an email address. Correct it, or remove the line."
            raise BadText(name, row.line, problem)

    uses = {
        "users": ", or else ".join(dict.fromkeys(_find_user(person)[0] for person in people)),
        "names": " and ".join(columns.name),
        "sections": " or ".join(columns.sections),
    }
    note = ", ".join(f"{what} from {source}" for what, source in uses.items() if source)
    return ClassList(people, f"{name}: {note}.")


def _list_address_columns(
    headings: Sequence[str], rows: Iterable[Row], known: Collection[str]
) -> tuple[str, ...]:
    indexes = {index for row in rows for index, cell in enumerate(row.cells) if _is_address(cell)}
    return tuple(
        heading for index, heading in enumerate(headings) if heading in known or index in indexes
    )


def _is_address(text: str) -> bool:
    local, _, domain = text.partition("@")
    return bool(local) and "." in domain and " " not in text


def extract_user_names(rows: Sequence[Mapping[str, str]]) -> list[UserName]:
    """Return a user name for each row. Raises Invalid for an unusable or duplicate name.

    The name is derived from the first of these that the row has: a login, an e-mail address, a name.

    >>> extract_user_names([{"Name": "Zoë Müller"}, {"Vorname": "Al", "E-Mail-Adresse": "Al@uni.example"}])
    ['zoe.muller', 'al@uni.example']
    """
    row_by_user: dict[UserName, int] = {}
    for number, row in enumerate(rows, 1):
        user = _normalize_user_name(_find_user(row)[1], number)
        if user in row_by_user:
            raise Invalid(
                f"Students {row_by_user[user]} and {number} would both be the user {user}. Add a "
                "column 'user' with a different name for each."
            )
        row_by_user[user] = number
    return list(row_by_user)


def _find_user(row: Mapping[str, str]) -> tuple[str, str]:
    """Return the headings from which a row's user name comes, and their text."""
    columns = find_columns(tuple(row))
    for heading in (*columns.logins, *columns.addresses):
        if row[heading]:
            return heading, row[heading]
    return " and ".join(columns.name), columns.read_name(row)


def respell(text: str) -> str:
    decomposed = unicodedata.normalize("NFKD", text.casefold().translate(_SPELLINGS))
    return ".".join("".join(c for c in decomposed if not unicodedata.combining(c)).split())


def _normalize_user_name(text: str, number: int) -> UserName:
    if _ROUNDED_NUMBER_PATTERN.fullmatch(text):
        raise Invalid(
            f"Person {number} is listed as {text}, a number that a spreadsheet has rounded. Format the "
            "column as text, and save the list again."
        )
    if "@" in text and len(text.split()) > 1:
        raise Invalid(
            f"Person {number} is listed as {text[:100]!r}. Put names and addresses into columns of their "
            "own, under the header: name,email"
        )

    try:
        return UserName(validate_name(respell(text)))
    except Invalid as error:
        raise Invalid(
            f"Person {number} is listed as {text[:100]!r}, which makes no user name. Add a column 'user' "
            "with letters, digits or . _ @ -"
        ) from error
