// The Run page's options: the table of test cases, and fields that apply only sometimes.
// The page loads this file first: its listeners must exist when playground.js restores the saved form.
const form = document.querySelector("form[data-playground]");
const rows = document.getElementById("case-editor").tBodies[0];
const { language, flags, stdin, live_input: liveInput } = form.elements;

function addRow() {
  rows.append(document.getElementById("case-row").content.cloneNode(true));
  return rows.lastElementChild;
}

// A disabled field is not sent.
function disableUnusedFields() {
  const hasCases = [...rows.querySelectorAll("[name]")].some((field) => field.value);
  stdin.disabled = hasCases || liveInput.checked;
  document.getElementById("stdin-note").textContent = hasCases ? "The test cases supply the input." : "";
  flags.disabled = !("compiled" in language.selectedOptions[0].dataset);
  flags.placeholder = flags.disabled ? "This language has no compiler" : "";
}

document.getElementById("add-case").addEventListener("click", () => addRow().querySelector("textarea").focus());
rows.addEventListener("click", (event) => {
  if (!event.target.matches("[data-remove-case]")) return;
  event.target.closest("tr").remove();
  if (!rows.children.length) addRow();
  document.getElementById("add-case").focus();
  form.dispatchEvent(new Event("input"));
});
form.addEventListener("draft", ({ detail }) => {
  while (rows.children.length < (detail.case_stdin?.length ?? 0)) addRow();
  queueMicrotask(disableUnusedFields); // once the values are restored
});
form.addEventListener("input", disableUnusedFields);
form.addEventListener("reset", (event) => {
  if (event.target !== form) return;
  rows.replaceChildren();
  addRow();
  setTimeout(disableUnusedFields);
});
disableUnusedFields();
