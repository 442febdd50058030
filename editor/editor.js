/*! This file contains CodeMirror (https://codemirror.net) and its parser Lezer:

MIT License

Copyright (C) 2018-2021 by Marijn Haverbeke <marijn@haverbeke.berlin> and others

Permission is hereby granted, free of charge, to any person obtaining a copy
of this software and associated documentation files (the "Software"), to deal
in the Software without restriction, including without limitation the rights
to use, copy, modify, merge, publish, distribute, sublicense, and/or sell
copies of the Software, and to permit persons to whom the Software is
furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in
all copies or substantial portions of the Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR
IMPLIED, INCLUDING BUT NOT LIMITED TO THE WARRANTIES OF MERCHANTABILITY,
FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE
AUTHORS OR COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER
LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM,
OUT OF OR IN CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN
THE SOFTWARE.
*/

// The website's code editor, built on CodeMirror. "make editor" bundles it into one static file.
import { closeBrackets, closeBracketsKeymap } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { HighlightStyle, StreamLanguage, bracketMatching, indentOnInput, indentUnit, syntaxHighlighting } from "@codemirror/language";
import { c, clike, cpp, csharp, dart, java, kotlin, scala } from "@codemirror/legacy-modes/mode/clike";
import { fortran } from "@codemirror/legacy-modes/mode/fortran";
import { haskell } from "@codemirror/legacy-modes/mode/haskell";
import { julia } from "@codemirror/legacy-modes/mode/julia";
import { fSharp, oCaml } from "@codemirror/legacy-modes/mode/mllike";
import { pascal } from "@codemirror/legacy-modes/mode/pascal";
import { go } from "@codemirror/legacy-modes/mode/go";
import { javascript, typescript } from "@codemirror/legacy-modes/mode/javascript";
import { lua } from "@codemirror/legacy-modes/mode/lua";
import { perl } from "@codemirror/legacy-modes/mode/perl";
import { python } from "@codemirror/legacy-modes/mode/python";
import { r } from "@codemirror/legacy-modes/mode/r";
import { ruby } from "@codemirror/legacy-modes/mode/ruby";
import { rust } from "@codemirror/legacy-modes/mode/rust";
import { shell } from "@codemirror/legacy-modes/mode/shell";
import { sqlite } from "@codemirror/legacy-modes/mode/sql";
import { lintGutter, setDiagnostics } from "@codemirror/lint";
import { Compartment, EditorState } from "@codemirror/state";
import { EditorView, drawSelection, highlightActiveLine, highlightActiveLineGutter, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";

const words = (text) => Object.fromEntries(text.split(" ").map((word) => [word, true]));
const php = clike({
  name: "php",
  keywords: words("abstract as break case catch class clone const continue declare default do echo else elseif extends final finally fn for foreach function global if implements include instanceof interface match namespace new print private protected public readonly require return static switch throw trait try use var while yield"),
  blockKeywords: words("catch class do else elseif for foreach function if switch try while"),
  atoms: words("true false null TRUE FALSE NULL"),
  multiLineStrings: true,
  hooks: { $: (stream) => stream.eatWhile(/[\w$]/) && "variableName.special" },
});
const MODES = { c, cpp, csharp, java, kotlin, go, javascript, typescript, lua, perl, php, python, r, ruby, rust, bash: shell, sql: sqlite,
  dart, dotnet: csharp, fortran, fsharp: fSharp, haskell, julia, ocaml: oCaml, pascal, scala };
const TWO_SPACE_LANGUAGES = new Set(["javascript", "typescript", "ruby", "lua", "r"]);

// The colors are CSS variables from site.css.
const highlighting = HighlightStyle.define([
  { tag: [tags.keyword, tags.typeName, tags.modifier, tags.meta], color: "var(--keyword)" },
  { tag: [tags.string, tags.special(tags.string), tags.regexp], color: "var(--string)" },
  { tag: [tags.number, tags.bool, tags.atom], color: "var(--number)" },
  { tag: tags.comment, color: "var(--comment)" },
  { tag: [tags.definition(tags.variableName), tags.className, tags.standard(tags.variableName)], color: "var(--name)" },
]);
const theme = EditorView.theme({
  "&": { height: "100%", color: "var(--bs-body-color)", backgroundColor: "var(--bs-body-bg)", fontSize: "0.8125rem" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "ui-monospace, SFMono-Regular, Menlo, Consolas, 'Liberation Mono', monospace", lineHeight: "1.5" },
  ".cm-content": { padding: "0.5rem 0", caretColor: "var(--bs-body-color)" },
  ".cm-cursor": { borderLeftColor: "var(--bs-body-color)" },
  ".cm-gutters": { border: "0", color: "var(--comment)", backgroundColor: "var(--bs-body-bg)" },
  ".cm-activeLine, .cm-activeLineGutter": { backgroundColor: "color-mix(in srgb, var(--busy) 8%, transparent)" },
  "&.cm-focused > .cm-scroller > .cm-selectionLayer .cm-selectionBackground, .cm-selectionBackground": { backgroundColor: "color-mix(in srgb, var(--busy) 30%, transparent)" },
  ".cm-gutter-lint": { width: "1.1em" },
  ".cm-lint-marker": { width: "0.8em", height: "0.8em", marginTop: "0.15em" },
  ".cm-lintRange-error": { backgroundColor: "color-mix(in srgb, var(--bad) 12%, transparent)" },
  ".cm-tooltip": { maxWidth: "min(30rem, 80vw)", border: "1px solid var(--bs-border-color)", backgroundColor: "var(--bs-body-bg)" },
  "&.cm-focused .cm-matchingBracket": { backgroundColor: "color-mix(in srgb, var(--busy) 25%, transparent)" },
});

function languageExtensions(language) {
  const name = language?.split("@")[0];
  const unit = indentUnit.of(name === "go" ? "\t" : " ".repeat(TWO_SPACE_LANGUAGES.has(name) ? 2 : 4));
  return MODES[name] ? [unit, StreamLanguage.define(MODES[name])] : [unit];
}

// Replaces a multi-line selection. Browsers would add inline styles when they join the lines.
function replaceLines(event, view) {
  if (event.inputType !== "insertText") return false;
  const { doc, selection } = view.state;
  // The editor learns of a new selection only after the browser has made it.
  const shown = view.root.getSelection?.();
  const ends = shown?.anchorNode ? [view.posAtDOM(shown.anchorNode, shown.anchorOffset), view.posAtDOM(shown.focusNode, shown.focusOffset)] : [0];
  const ranges = [selection.main, { from: Math.min(...ends), to: Math.max(...ends) }];
  const lines = ranges.find(({ from, to }) => doc.lineAt(from).number !== doc.lineAt(to).number);
  if (!lines) return false;
  const insert = view.state.toText(event.data ?? "");
  view.dispatch({ changes: { from: lines.from, to: lines.to, insert }, selection: { anchor: lines.from + insert.length }, userEvent: "input.type", scrollIntoView: true });
  event.preventDefault();
  return true;
}

// Returns the range from a 1-based column to the end of its line. Without a column, it starts after the indentation.
function rangeAt(doc, { line: number, column }) {
  const line = doc.line(Math.min(number, doc.lines));
  const offset = column ? column - 1 : line.length - line.text.trimStart().length;
  return { from: line.from + Math.min(offset, line.length), to: line.to };
}

// Replaces a textarea with an editor. The hidden textarea still holds the form's value.
export function edit(area, language) {
  const host = document.createElement("div");
  host.className = "editor";
  area.before(host);
  const typing = document.activeElement === area;
  area.hidden = true;
  const label = document.querySelector(`label[for="${area.id}"]`);
  label?.removeAttribute("for");
  // In a shadow root the styles need no <style> element, which the site's policy forbids.
  const root = host.attachShadow({ mode: "open" });
  const languageCompartment = new Compartment();
  const view = new EditorView({
    parent: root,
    root,
    state: EditorState.create({
      doc: area.value,
      extensions: [
        lintGutter(), lineNumbers(), highlightActiveLineGutter(), highlightActiveLine(), history(), drawSelection(), indentOnInput(),
        bracketMatching(), closeBrackets(), syntaxHighlighting(highlighting), theme,
        // Mod-Enter runs the program: the page listens to it.
        keymap.of([{ key: "Mod-Enter", run: () => true }, ...closeBracketsKeymap, ...defaultKeymap, ...historyKeymap, indentWithTab]),
        languageCompartment.of(languageExtensions(language)),
        EditorState.tabSize.of(4),
        // Accessibility checkers do not count contenteditable alone as a way to scroll by keyboard.
        EditorView.contentAttributes.of({ "aria-label": label?.textContent.trim() ?? "Program", tabindex: "0" }),
        EditorView.domEventHandlers({ beforeinput: replaceLines }),
        EditorView.updateListener.of((update) => {
          if (!update.docChanged) return;
          area.value = update.state.doc.toString();
          area.dispatchEvent(new Event("input", { bubbles: true }));
        }),
      ],
    }),
  });
  label?.addEventListener("click", () => view.focus());
  if (typing) view.focus();
  return {
    focus: () => view.focus(),
    // Marks places, each with a line, a column, a severity and a message. The marks follow later edits.
    mark: (places) => view.dispatch(setDiagnostics(view.state, places.map((place) => ({ ...place, ...rangeAt(view.state.doc, place) })))),
    goTo(place) {
      view.dispatch({ selection: { anchor: rangeAt(view.state.doc, place).from }, scrollIntoView: true });
      view.focus();
      host.scrollIntoView({ block: "nearest" });
    },
    speak: (name) => view.dispatch({ effects: languageCompartment.reconfigure(languageExtensions(name)) }),
    write: (text) => view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: text } }),
  };
}
