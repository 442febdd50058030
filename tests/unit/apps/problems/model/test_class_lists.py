"""Class lists as learning platforms, spreadsheets and people save them."""

from __future__ import annotations

import pytest

from accord.apps.problems.model.class_lists import extract_user_names, read_class_list
from accord.core.model.errors import Invalid

CANVAS = "ID,SIS User ID,SIS Login ID,Section,Quiz (1)"
EXPORTS = {
    "Moodle": (
        "First name,Last name,ID number,Email address\nAl,Li,1,Al@u.example\n",
        ["al@u.example"],
    ),
    "Moodle 3": ('"First name",Surname,Username,"Email address"\nAl,Li,ali,a@u.example', ["ali"]),
    "German": ("Vorname;Nachname;E-Mail-Adresse\r\nJö;Ü;j@u.example", ["j@u.example"]),
    "Spanish": (
        'Nombre,Apellido(s),"Dirección de correo",Grupos\nA,B,a@u.example,',
        ["a@u.example"],
    ),
    "Japanese": ("姓,名,メールアドレス\n山田,花子,y@u.example", ["y@u.example"]),
    "only names": ("First name\tLast name\nSøren\tO'Neil\nSøren\tÅs", ["soren.oneil", "soren.as"]),
    "Canvas": (
        f"Student,{CANVAS}\n,,,,,Manual Posting\n    Points Possible,,,,,10\n"
        '"Li, Al",1,S1,ali,A,\n"Wu, Bo",2,,,A,\n"Student, Test",3,,f00,A,\n',
        ["ali", "wu.bo"],
    ),
    "Canvas with split names": (
        f"LastName,FirstName,{CANVAS}\n  Points Possible,,,,,,10\nLi,Al,1,S1,ali,A,\nStudent,Test,3,,f,A,",
        ["ali"],
    ),
    "line breaks": ('name,note\nAl,"two\n\nlines"\n,\nBo,\n', ["al", "bo"]),
    "title": ("Algorithms, autumn;;\n;;\nname;email;points\nAl;a@u.example;1,5", ["a@u.example"]),
    "title like a heading": ("Student\nname,email\nAl,a@u.example", ["a@u.example"]),
    "login beside addresses": ("user,Advisor,email\nal,p@u.example,a@u.example", ["al"]),
    "late student among tokens": (
        "name,email,user,token\nAl,,al,t\nBo,b@u.example",
        ["al", "b@u.example"],
    ),
    "no header": ("al\nbo\ncy", ["al", "bo", "cy"]),
    "addresses in any case": (
        "Al@u.example\nb@u.example\nc@u.example",
        ["al@u.example", "b@u.example", "c@u.example"],
    ),
    "name and surname": ("Name,Surname\nAl,Li", ["al.li"]),
    "two lists": ("user,Quiz,Quiz\nal,1,2\nuser,Quiz,Quiz\nbo,1,2", ["al", "bo"]),
    "one heading": ("NetID\nal", ["al"]),
}
REFUSALS = {
    "workbook": (b"PK\3\4\x14\0\6\0", "line 1: this is not UTF-8 text.*CSV UTF-8"),
    "code page": ("name\nAl\nŁucja".encode("cp1250"), "class.csv, line 3: this is not UTF-8"),
    "no header": (b"al,Al Li\nbo,Bo Wu", "no known header.*name,email"),
    "header among the rows": (b"Al,a@u.example\nname,email\nBo,b@u.example", "no known header"),
    "unknown heading": (b"Matrikel\n1001\n1002", "may be a heading"),
    "heading above addresses": (b"Teilnehmende\na@u.example", "may be a heading"),
    "heading above words": (b"Team\nAlpha\nBeta", "may be a heading"),
    "heading above mixed case": (b"Kennung\ns123\nS124", "may be a heading"),
    "total": (b"Name,Email\nAl,a@u.example\nTotal,2", "line 3: '2' is not an email"),
    "heading twice": (b"Name,Email,Name\nAl,a@u.example,Prof", "two columns are called Name"),
    "name beside address": (b"Al a@u.example", "columns of their own"),
    "rounded number": (b"user\n1.23457E+11", "has rounded"),
    "two addresses": (b"Name,Advisor,Email\nAl,p@u.example,a@u.example", "users: Advisor, Email"),
    "another's address": (b"Name,Advisor Email\nAl,p@u.example", "users: Advisor Email"),
    "two logins": (b"login,Username\na,b", "users: login, Username"),
    "unquoted comma": (b"name,email\nLi, Al,a@u.example", "line 2: it has 3 cells"),
    "duplicate": (b"name\nAl\nal", "would both be"),
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(("text", "users"), EXPORTS.values(), ids=EXPORTS)
def test_each_student_of_an_export_gets_a_user_name(text, users, encoding):
    assert extract_user_names(read_class_list(text.encode(encoding), "class.csv").rows) == users


@pytest.mark.parametrize(("data", "advice"), REFUSALS.values(), ids=REFUSALS)
def test_an_unusable_list_is_refused_with_advice(data, advice):
    with pytest.raises(Invalid, match=advice):
        extract_user_names(read_class_list(data, "class.csv").rows)


def test_a_note_names_the_columns_that_are_used():
    note = read_class_list(EXPORTS["Canvas"][0].encode(), "class.csv").note

    assert note == (
        "class.csv: users from SIS Login ID, or else Student, names from Student, sections from Section."
    )
