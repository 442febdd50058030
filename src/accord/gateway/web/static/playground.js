// Makes an editor of the form of a program, and shows what comes of it on the same page.
import { pageIn, refresh } from "./site.js";
import { follow } from "./task.js";

const LARGEST = 256 << 10; // bytes of a file that the editor takes
const form = document.querySelector("form[data-playground]");
const area = form.querySelector("[data-editor]");
const language = form.querySelector("#language"); // this, and the next two, are only where a language can be chosen
const files = form.querySelector("#files");
const chosen = form.querySelector("#chosen");
const options = [...(language?.options ?? [])];
const samples = options.map((option) => option.dataset.sample).filter(Boolean);
let following = null;
let editor = { speak() {}, write: (text) => (area.value = text) }; // the plain field

try {
  if (area) editor = (await import("./editor.js")).edit(area, language?.value ?? form.dataset.language);
} catch (error) {
  console.info("The plain field is used, because the editor did not load.", error);
}
form.dataset.ready = ""; // from now on, the field of the program stays the same

language?.addEventListener("change", () => {
  editor.speak(language.value);
  const sample = language.selectedOptions[0].dataset.sample;
  if (sample && (!area.value.trim() || samples.includes(area.value))) editor.write(sample);
});

// -- files ----------------------------------------------------------------------------------

const suffix = (name) => name.slice(name.lastIndexOf(".")).toLowerCase();

// A single text comes into the editor. Anything else is sent as it is, in place of the text.
async function open(list) {
  const [file] = list;
  const known = options.find((option) => option.dataset.file && suffix(option.dataset.file) === suffix(file.name));
  if (known) language.value = known.value;
  editor.speak(language.value);
  const text = list.length === 1 && file.size <= LARGEST ? await file.text() : "\0";
  if (text.includes("\0") || text.includes("\ufffd")) {
    files.files = list;
  } else {
    editor.write(text);
    files.value = "";
  }
  tell();
}

function tell() {
  const names = [...files.files].map((file) => file.name);
  chosen.textContent = names.length ? `${names.slice(0, 3).join(", ")}${names.length > 3 ? " …" : ""} instead of the text ` : "";
  if (!names.length) return;
  const back = document.createElement("button");
  back.type = "button";
  back.className = "btn btn-link";
  back.textContent = "Use the text";
  back.addEventListener("click", () => {
    files.value = "";
    tell();
  });
  chosen.append(back);
}

files?.addEventListener("change", () => files.files.length && open(files.files));
form.addEventListener("dragover", (event) => event.preventDefault());
form.addEventListener("drop", (event) => {
  if (!files || !event.dataTransfer.files.length) return;
  event.preventDefault();
  open(event.dataTransfer.files);
});

// -- running --------------------------------------------------------------------------------

function say(text, role) {
  const said = document.createElement("p");
  said.className = role === "alert" ? "alert alert-danger" : "empty";
  said.role = role;
  said.textContent = text;
  document.getElementById("result").replaceChildren(said);
  said.parentElement.scrollIntoView({ block: "nearest" });
}

function show(result, address) {
  document.getElementById("result").replaceWith(result);
  const share = document.getElementById("share");
  share.hidden = false;
  share.href = address;
  if (!result.dataset.events) return;
  following = follow(result, (page) => result.replaceWith(page.getElementById("result")));
}

async function run(event) {
  event.preventDefault();
  following?.close();
  say("Sending …", "status");
  const button = event.submitter ?? form.querySelector("button.btn-primary");
  button.disabled = true;
  try {
    const to = event.submitter?.getAttribute("formaction") ?? form.action;
    const answer = await fetch(to, { method: "POST", body: new FormData(form) });
    const page = pageIn(await answer.text());
    const result = page.querySelector("#result:has(#answer)");
    if (!answer.ok) say((page.querySelector("[role=alert]") ?? page.querySelector("main p")).textContent, "alert");
    else if (result) show(result, answer.url);
    else {
      refresh(page); // a problem, with what was submitted to it
      say("Submitted. The result appears in the list of submissions.", "status");
    }
  } catch {
    say("The site did not answer. Try again.", "alert");
  } finally {
    button.disabled = false;
  }
}

form.addEventListener("submit", run);
form.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    form.requestSubmit(form.querySelector("[formaction]")); // a key never costs an attempt at a problem
  }
});
