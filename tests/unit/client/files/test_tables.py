"""Tables as people and spreadsheets save them."""

import csv
import io
import random  # noqa: TID251  # the run's seed sets it for each test

import pytest

from accord.client.files.tables import read_table
from accord.client.files.text import BadText
from accord.core.model.parameters import are_parameter_names


def read(text):
    table = read_table(io.StringIO(text), "f.csv", are_parameter_names)
    return [table.header and table.header.cells, *(row.cells for row in table.rows)]


@pytest.mark.parametrize(
    "text",
    [
        'n,word\n"1,5",a b\n2,\n',
        "n;word\n1,5;a b\n2;",
        "n\tword\n1,5\ta b\n2\t",
        "sep=|\nn|word\n1,5|a b\n2|",
        ' n , word \n "1,5" , "a b" \n\n , \n2, ',
        "A sweep, second try\n\nn;word\n1,5;a b\n2;",
        "Sweep;;\nn;word;\n1,5;a b;\n;;\n2;;",
    ],
    ids=["commas", "semicolons", "tabs", "sep", "spaces", "title", "padded"],
)
def test_each_form_gives_the_clean_table(text):
    assert read(text) == [["n", "word"], ["1,5", "a b"], ["2", ""]]


def test_a_single_column_keeps_its_semicolons():
    assert read("command\na;b;c\n") == [["command"], ["a;b;c"]]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a,b\n\n1,2,3", "line 3: it has 3 cells, but the header has 2"),
        ("x\n1,5", "line 2: it has 2 cells"),
        ('a,b\n1,"2\n3,4\n', "line 2: a quote is not closed"),
        ('A title\na,b\n1,"2\n3,"4"\n', "line 3: a quote is not closed"),
    ],
)
def test_a_row_that_could_be_misread_is_refused_by_its_line(text, message):
    with pytest.raises(BadText, match=message):
        read(text)


def test_a_row_of_values_does_not_stand_in_for_a_bad_header():
    assert read("learning rate,mode\nfast,slow")[0] is None


@pytest.mark.parametrize("delimiter", ",;\t")
def test_what_the_csv_module_writes_comes_back(delimiter):
    def make_cell():
        return "".join(random.choices('1 ,;\t"\n', k=random.randint(0, 6))).strip()

    for _ in range(300):
        rows = [["a", "b", "c"], *([make_cell(), "1", make_cell()] for _ in range(3))]
        text = io.StringIO()
        csv.writer(text, delimiter=delimiter, lineterminator="\n").writerows(rows)

        assert read(text.getvalue()) == rows
