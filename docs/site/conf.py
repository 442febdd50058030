"""Sphinx's settings for the documentation site. ``build.py`` runs it."""

import dataclasses

from pygments.lexers.special import TextLexer
from sphinx.application import Sphinx

from accord import __version__

project = "Accord"
release = __version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
myst_heading_anchors = 6
smartquotes = False  # it would turn the two hyphens of an option into a dash
highlight_language = "text"
suppress_warnings = ["misc.highlighting_failure"]  # examples shorten JSON with an ellipsis

autodoc_default_options = {"members": True, "undoc-members": True}
autodoc_member_order = "bysource"
autodoc_mock_imports = ["joblib"]  # not a dependency: its users bring it
autodoc_preserve_defaults = True
python_maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"Accord {release}"
html_favicon = "../../src/accord/gateway/web/static/icon.svg"
html_static_path = ["static"]
html_css_files = ["site.css"]
html_js_files = [("diagrams.js", {"type": "module"})]
html_copy_source = False
html_show_copyright = False


def hide_dataclass_signature(
    _app: Sphinx, _kind: str, _name: str, member: object, *_: object
) -> tuple[str, None] | None:
    """Leave out the constructors of responses: users never call them, and their fields follow."""
    return ("", None) if dataclasses.is_dataclass(member) else None


def setup(app: Sphinx) -> None:
    app.add_lexer("mermaid", TextLexer)  # diagrams.js draws these blocks
    app.connect("autodoc-process-signature", hide_dataclass_signature)
