// Turns a program form into an editor, and shows the result on the same page.
import { parsePage, refresh } from "./site.js";
import { keepDraft, keepUnsent, swapLatestRun } from "./draft.js";
import { follow } from "./task.js";

const MAX_EDITABLE_BYTES = 256 << 10; // larger files are uploaded instead of opened in the editor
const UNCONFIRMED = "The server did not confirm that it has your program. Try again.";
const form = document.querySelector("form[data-playground]");
const area = form.querySelector("[data-editor]");
const language = form.querySelector("#language"); // this element and the next two are absent from the retry form
const files = form.querySelector("#files");
const selection = form.querySelector("#chosen");
const options = [...(language?.options ?? [])];
const samples = options.map((option) => option.dataset.sample).filter(Boolean);
let stopFollowing = null;
let isSending = false;
let ranEditorText = false; // false if uploaded files ran instead

// The fallback if the editor is not built: the plain textarea.
let editor = {
  speak() {},
  mark() {},
  write(text) {
    area.value = text;
    area.dispatchEvent(new Event("input", { bubbles: true }));
  },
  goTo({ line }) {
    const start = area.value.split("\n", line - 1).reduce((sum, text) => sum + text.length + 1, 0);
    area.focus();
    area.setSelectionRange(start, start);
  },
};

if ("draft" in form.dataset) keepDraft(form);
try {
  if (area) editor = (await import("./editor.js")).edit(area, language?.value ?? form.dataset.language);
} catch (error) {
  console.info("The editor failed to load. Using a plain textarea.", error);
}
form.dataset.ready = ""; // the source field is not replaced after this point

language?.addEventListener("change", () => {
  editor.speak(language.value);
  editor.mark([]);
  const sample = language.selectedOptions[0].dataset.sample;
  if (sample && (!area.value.trim() || samples.includes(area.value))) editor.write(sample);
});

// The event comes before the fields are reset. Writing to the editor keeps its undo history.
form.addEventListener("reset", (event) => {
  if (event.target !== form || !area) return; // the result's form for live input
  editor.write(area.defaultValue);
  editor.mark([]);
  editor.speak(options.find((option) => option.defaultSelected)?.value ?? form.dataset.language);
  selection?.replaceChildren();
});

// -- files ----------------------------------------------------------------------------------

const suffix = (name) => name.slice(name.lastIndexOf(".")).toLowerCase();

// A single text file opens in the editor. Anything else is uploaded and replaces the editor's content.
async function openFiles(list) {
  const [file] = list;
  // The selected language comes first, because its variants have the same suffix.
  const match = [...language.selectedOptions, ...options].find((option) => option.dataset.file && suffix(option.dataset.file) === suffix(file.name));
  if (match) language.value = match.value;
  editor.speak(language.value);
  const text = list.length === 1 && file.size <= MAX_EDITABLE_BYTES ? await file.text() : "\0";
  if (text.includes("\0") || text.includes("\ufffd")) {
    files.files = list;
  } else {
    editor.write(text);
    if (form.elements.file_name) form.elements.file_name.value = file.name; // custom commands find it by its name
    files.value = "";
  }
  showSelectedFiles();
  form.dispatchEvent(new Event("input")); // the language may have changed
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

// -- errors ---------------------------------------------------------------------------------

// The server turns references to source lines into links. A traceback's frames have no message of their own.
function placeOf({ dataset }) {
  const message = dataset.message || document.getElementById("explanation").textContent;
  return { line: Number(dataset.line), column: Number(dataset.column), severity: dataset.severity, message };
}

// Replaces the result, and marks its errors in the editor. Without the source at hand, they link to the task's page.
function replaceResult(result, url) {
  document.getElementById("result").replaceWith(result);
  const links = [...result.querySelectorAll("a[data-line]")];
  for (const link of links) link.href = new URL(link.hash, url);
  const places = ranEditorText ? links.map(placeOf).filter((place) => place.severity !== "note") : [];
  editor.mark([...new Map(places.map((place) => [JSON.stringify(place), place])).values()]);
}

document.addEventListener("click", (event) => {
  const link = event.target.closest("#result a[data-line]");
  if (!link || !ranEditorText) return;
  event.preventDefault();
  editor.goTo(placeOf(link));
});

// -- running --------------------------------------------------------------------------------

function showMessage(text, role) {
  const message = document.createElement("p");
  message.className = role === "alert" ? "alert alert-danger" : "empty";
  message.role = role;
  message.textContent = text;
  showElement(message);
}

function showElement(message) {
  document.getElementById("result").replaceChildren(message);
  message.parentElement.scrollIntoView({ block: "nearest" });
}

function showLoginEnded() {
  showMessage("Your login has ended, so your program was not stored. Its text is kept. ", "alert");
  const link = document.createElement("a");
  link.className = "alert-link";
  link.href = window.location.pathname + window.location.search; // the browser then goes through the sign-in page
  link.textContent = "Sign in again";
  link.addEventListener("click", () => keepUnsent(form, true));
  document.querySelector("#result [role=alert]").append(link, ". If you came from another site, open its link again in another tab, and then try again here.");
}

function showResult(result, url) {
  replaceResult(result, url);
  const share = document.getElementById("share");
  share.hidden = false;
  share.href = url;
  if (!result.dataset.events) return;
  swapLatestRun(result.querySelector("#outcome form")?.getAttribute("action"));
  stopFollowing = follow(result, (page) => replaceResult(page.getElementById("result"), url));
}

// An endless loop would keep its slot, and the corrected program would wait for it.
async function cancelEarlierRun() {
  const url = swapLatestRun(null);
  if (url) await fetch(url, { method: "POST", redirect: "manual" });
}

async function run(event) {
  event.preventDefault();
  if (isSending) return;
  isSending = true;
  stopFollowing?.();
  showMessage("Sending …", "status");
  document.getElementById("share").hidden = true;
  editor.mark([]);
  ranEditorText = Boolean(area) && !files?.files.length;
  const button = event.submitter ?? form.querySelector("button.btn-primary");
  button.disabled = true;
  try {
    await cancelEarlierRun();
    const target = event.submitter?.getAttribute("formaction") ?? form.action;
    const response = await fetch(target, { method: "POST", headers: { Accept: "text/html" }, body: new FormData(form) });
    const page = parsePage(await response.text());
    // The page stays, so the next submit needs a new key. After a lost answer, it repeats this one.
    if (response.ok && form.elements.form_key) form.elements.form_key.value = crypto.getRandomValues(new Uint32Array(4)).join("-");
    const result = page.querySelector("#result:has(#outcome)");
    const receipt = page.getElementById("receipt"); // the server writes it from the stored submission
    if (page.getElementById("login-ended")) showLoginEnded();
    else if (response.ok && result) showResult(result, response.url);
    else if (response.ok && receipt) {
      refresh(page); // a problem page, with its list of submissions
      showElement(receipt);
    } else {
      const error = response.ok ? null : (page.querySelector("[role=alert]") ?? page.querySelector("main p"));
      showMessage(error?.textContent ?? UNCONFIRMED, "alert");
    }
  } catch {
    showMessage(UNCONFIRMED, "alert");
  } finally {
    button.disabled = false;
    isSending = false;
  }
}

form.addEventListener("submit", run);
form.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    const testRun = form.querySelector("[formaction]");
    if (testRun || !("usesAttempt" in form.dataset)) form.requestSubmit(testRun); // the shortcut never uses up an attempt
  }
});
