// The Run page's options: the table of test cases, and fields that apply only sometimes.
// The page loads this file first: its listeners must exist when playground.js restores the saved form.
// For a retry, the form lacks the fields that cannot be changed.
const form = document.querySelector("form[data-playground]");
const rows = document.getElementById("case-editor")?.tBodies[0];
const { language, flags, stdin, live_input: liveInput } = form.elements;

function addRow() {
  rows.append(document.getElementById("case-row").content.cloneNode(true));
  return rows.lastElementChild;
}

// A disabled field is not sent.
function disableUnusedFields() {
  const hasCases = [...form.querySelectorAll("#case-editor [name]:not([hidden])")].some((field) => field.value);
  if (stdin) {
    stdin.disabled = hasCases || Boolean(liveInput?.checked);
    document.getElementById("stdin-note").textContent = hasCases ? "The test cases supply the input." : "";
  }
  if (flags) {
    flags.disabled = !("compiled" in language.selectedOptions[0].dataset);
    flags.placeholder = flags.disabled ? "This language has no compiler" : "";
  }
}

function enableCaseEditor() {
  const initialRows = [...rows.children].map((row) => row.cloneNode(true));
  document.getElementById("add-case").addEventListener("click", () => addRow().querySelector("textarea").focus());
  rows.addEventListener("click", (event) => {
    if (!event.target.matches("[data-remove-case]")) return;
    event.target.closest("tr").remove();
    if (!rows.children.length) addRow();
    document.getElementById("add-case").focus();
    form.dispatchEvent(new Event("input"));
  });
  form.addEventListener("draft", ({ detail }) => {
    const count = detail.case_stdin?.length ?? rows.children.length;
    while (rows.children.length < count) addRow();
    while (rows.children.length > count) rows.lastElementChild.remove();
  });
  form.addEventListener("reset", (event) => {
    if (event.target === form) rows.replaceChildren(...initialRows.map((row) => row.cloneNode(true)));
  });
}

if (rows) enableCaseEditor();
form.addEventListener("draft", () => queueMicrotask(disableUnusedFields)); // once the values are restored
form.addEventListener("input", disableUnusedFields);
form.addEventListener("reset", () => setTimeout(disableUnusedFields));
disableUnusedFields();
