"""The Run page in a real browser: drafts, errors in the editor, test cases, flags, images and phones."""

from __future__ import annotations

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page, expect

from tests.e2e.test_website import open_form
from tests.release.website import test_website

browser = test_website.browser
page = test_website.page

pytestmark = [pytest.mark.timeout(300), pytest.mark.requires("editor")]

RESULT_TIMEOUT_MS = 240_000
"""The first Go program on a machine may have to wait for the standard library to be built."""
WRITES_IMAGE = """import base64
open("dot.gif", "wb").write(base64.b64decode("R0lGODlhAQABAAAAACwAAAAAAQABAAACAkQBADs="))
open("table.csv", "w").write("1,2")
"""


def write_program(page: Page, language: str, source: str) -> None:
    open_form(page)
    page.get_by_label("Language").select_option(language)
    page.get_by_role("textbox", name="Source code").fill(source)


def run(page: Page, headline: str) -> None:
    page.get_by_role("button", name="Run", exact=True).click()
    expect(page.locator("#status")).to_have_text(headline, timeout=RESULT_TIMEOUT_MS)


def test_test_cases_are_typed_into_a_table_and_a_reload_keeps_everything(page: Page) -> None:
    write_program(page, "bash", "read n; echo $((n * 2))")
    page.get_by_text("Test cases and expected output").click()
    for stdin, expected in (("1", "2"), ("9", "9"), ("2", "5")):
        page.get_by_label("Test input").last.fill(stdin)
        page.get_by_label("Test output").last.fill(expected)
        page.get_by_role("button", name="Add a test case").click()
    page.get_by_role("button", name="Remove this test case").nth(1).click()
    open_form(page)
    expect(page.get_by_label("Language")).to_have_value("bash")
    expect(page.get_by_role("textbox", name="Source code")).to_have_text("read n; echo $((n * 2))")
    expect(page.get_by_label("Test output").nth(1)).to_be_visible()
    run(page, "Wrong answer")
    expect(page.locator("#explanation")).to_have_text(
        "It passed 1 of 2 test cases. See test case 2."
    )
    assert Axe().run(page).response["violations"] == []
    page.get_by_role("button", name="Reset").click()
    run(page, "Success")
    expect(page.get_by_label("Output (stdout)")).to_contain_text("is 42")


@pytest.mark.parametrize(
    ("language", "source", "headline", "link"),
    [
        ("c", "int main(void) {\nreturn missing;\n}", "Compile error", "main.c:2:8"),
        ("python", "print(1)\nmissing\nprint(2)", "Runtime error", 'main.py", line 2'),
    ],
    ids=["compiler", "traceback"],
)
def test_an_error_is_marked_in_the_editor_and_a_click_goes_to_it(
    page: Page, language: str, source: str, headline: str, link: str
) -> None:
    write_program(page, language, source)
    run(page, headline)
    expect(page.locator(".cm-lintRange-error")).to_contain_text(["missing"])
    expect(page.locator("#explanation")).to_contain_text("Line 2: ")
    page.get_by_role("link", name=link).first.click()
    page.keyboard.press("Shift+End")
    page.keyboard.type("0;")
    run(page, "Success")
    expect(page.locator(".cm-lintRange-error")).to_have_count(0)


@pytest.mark.parametrize(
    ("language", "source", "flags"),
    [
        ("c", "int main(void) { int unused; }", "-Wall -Werror"),
        ("java", "class A { public static void main(String[] a) { var x = 1; } }", "--release 8"),
        ("go", "package main\nfunc main() { _ = 0b1 }", "-gcflags=-lang=go1.12"),
    ],
    ids=["c", "java", "go"],
)
def test_compiler_flags_reach_the_compiler(
    page: Page, language: str, source: str, flags: str
) -> None:
    write_program(page, language, source)
    page.get_by_text("Environment and compiler flags").click()
    page.get_by_label("Compiler flags").fill(flags)
    run(page, "Compile error")
    expect(page.locator("#explanation")).to_contain_text("Line ")


def test_output_files_are_listed_and_images_shown(page: Page) -> None:
    write_program(page, "python", WRITES_IMAGE)
    page.get_by_text("Output files").click()
    page.get_by_label("Files to keep").fill("*.gif table.csv")
    run(page, "Success")
    picture = page.get_by_role("img", name="dot.gif")
    assert picture.evaluate("image => image.decode().then(() => image.naturalWidth)") == 1
    with page.expect_download() as download:
        page.get_by_role("link", name="table.csv").click()
    assert download.value.path().read_text() == "1,2"


def test_on_a_phone_the_run_button_and_then_the_verdict_are_in_view(page: Page) -> None:
    page.set_viewport_size({"width": 360, "height": 560})
    open_form(page)
    expect(page.get_by_role("button", name="Run", exact=True)).to_be_in_viewport(ratio=1)
    run(page, "Success")
    expect(page.locator("#status")).to_be_in_viewport()
