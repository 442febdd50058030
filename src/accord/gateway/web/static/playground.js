// Turns a program form into an editor, and shows the result on the same page.
import { parsePage, refresh } from "./site.js";
import { follow } from "./task.js";

const MAX_EDITABLE_BYTES = 256 << 10; // larger files are uploaded instead of opened in the editor
const form = document.querySelector("form[data-playground]");
const area = form.querySelector("[data-editor]");
const language = form.querySelector("#language"); // this and the next two are absent from the retry form
const files = form.querySelector("#files");
const selection = form.querySelector("#chosen");
const options = [...(language?.options ?? [])];
const samples = options.map((option) => option.dataset.sample).filter(Boolean);
let eventSource = null;
let editor = { speak() {}, write: (text) => (area.value = text) }; // fallback: the plain textarea

try {
  if (area) editor = (await import("./editor.js")).edit(area, language?.value ?? form.dataset.language);
} catch (error) {
  console.info("The editor failed to load. Using a plain textarea.", error);
}
form.dataset.ready = ""; // the source field is not replaced after this point

language?.addEventListener("change", () => {
  editor.speak(language.value);
  const sample = language.selectedOptions[0].dataset.sample;
  if (sample && (!area.value.trim() || samples.includes(area.value))) editor.write(sample);
});

// -- files ----------------------------------------------------------------------------------

const suffix = (name) => name.slice(name.lastIndexOf(".")).toLowerCase();

// A single text file opens in the editor. Anything else is uploaded and replaces the editor's content.
async function openFiles(list) {
  const [file] = list;
  const match = options.find((option) => option.dataset.file && suffix(option.dataset.file) === suffix(file.name));
  if (match) language.value = match.value;
  editor.speak(language.value);
  const text = list.length === 1 && file.size <= MAX_EDITABLE_BYTES ? await file.text() : "\0";
  if (text.includes("\0") || text.includes("\ufffd")) {
    files.files = list;
  } else {
    editor.write(text);
    files.value = "";
  }
  showSelectedFiles();
}

function showSelectedFiles() {
  const names = [...files.files].map((file) => file.name);
  selection.textContent = names.length ? `${names.slice(0, 3).join(", ")}${names.length > 3 ? " …" : ""} instead of the editor ` : "";
  if (!names.length) return;
  const undo = document.createElement("button");
  undo.type = "button";
  undo.className = "btn btn-link";
  undo.textContent = "Use the editor";
  undo.addEventListener("click", () => {
    files.value = "";
    showSelectedFiles();
  });
  selection.append(undo);
}

files?.addEventListener("change", () => files.files.length && openFiles(files.files));
form.addEventListener("dragover", (event) => event.preventDefault());
form.addEventListener("drop", (event) => {
  if (!files || !event.dataTransfer.files.length) return;
  event.preventDefault();
  openFiles(event.dataTransfer.files);
});

// -- running --------------------------------------------------------------------------------

function showMessage(text, role) {
  const message = document.createElement("p");
  message.className = role === "alert" ? "alert alert-danger" : "empty";
  message.role = role;
  message.textContent = text;
  document.getElementById("result").replaceChildren(message);
  message.parentElement.scrollIntoView({ block: "nearest" });
}

function showResult(result, url) {
  document.getElementById("result").replaceWith(result);
  const share = document.getElementById("share");
  share.hidden = false;
  share.href = url;
  if (!result.dataset.events) return;
  eventSource = follow(result, (page) => result.replaceWith(page.getElementById("result")));
}

async function run(event) {
  event.preventDefault();
  eventSource?.close();
  showMessage("Sending …", "status");
  const button = event.submitter ?? form.querySelector("button.btn-primary");
  button.disabled = true;
  try {
    const target = event.submitter?.getAttribute("formaction") ?? form.action;
    const response = await fetch(target, { method: "POST", body: new FormData(form) });
    const page = parsePage(await response.text());
    const result = page.querySelector("#result:has(#outcome)");
    if (!response.ok) showMessage((page.querySelector("[role=alert]") ?? page.querySelector("main p")).textContent, "alert");
    else if (result) showResult(result, response.url);
    else {
      refresh(page); // a problem page, with its list of submissions
      showMessage("Submitted. The result appears in the list of submissions.", "status");
    }
  } catch {
    showMessage("The server did not respond. Try again.", "alert");
  } finally {
    button.disabled = false;
  }
}

form.addEventListener("submit", run);
form.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    form.requestSubmit(form.querySelector("[formaction]")); // the shortcut starts a test run, so it never uses up an attempt
  }
});
