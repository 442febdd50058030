// Keeps what was typed into a form in the browser, so that a reload does not lose it.
// A "shown-" field has the value from which the user started, so it belongs to what they typed.
const FIELDS = "textarea[name], select[name], input[name]:not([type=file], [type=hidden], [type=password]), [name^=shown-]";
const { user } = document.body.dataset;
const KEY = `accord draft ${user ?? ""} ${window.location.pathname}`;
const RUN_KEY = `accord run ${user ?? ""} ${window.location.pathname}`;
const UNSENT_KEY = "accord unsent form";

// People who sign in may share a computer, so their drafts end with the tab.
const storage = () => (user ? sessionStorage : localStorage);
const fieldsOf = (form) => [...form.querySelectorAll(FIELDS)].filter((field) => !field.closest("#result"));
const valueOf = (field) => (field.type === "checkbox" ? field.checked : field.value);

function restore(form, draft) {
  form.dispatchEvent(new CustomEvent("draft", { detail: draft })); // the page may have to add fields first
  for (const field of fieldsOf(form)) {
    const value = draft[field.name]?.shift();
    if (value === undefined || value === valueOf(field)) continue;
    if (field.options && ![...field.options].some((option) => option.value === value)) continue;
    field[field.type === "checkbox" ? "checked" : "value"] = value;
    field.closest("details")?.setAttribute("open", ""); // a restored option must not apply unseen
  }
}

function read(form) {
  const draft = {};
  for (const field of fieldsOf(form)) (draft[field.name] ??= []).push(valueOf(field));
  return draft;
}

// A page's forms that start from different contents name those in data-draft.
const keyOf = (form) => `${KEY} ${form.dataset.draft}`.trim();
const save = (form) => storage().setItem(keyOf(form), JSON.stringify(read(form)));

// The storage may be full or disabled. The form works without it.
function attempt(action) {
  try {
    action();
  } catch (error) {
    console.info("The draft cannot be kept.", error);
  }
}

// Restores the form's draft, and saves it after each change.
export function keepDraft(form) {
  attempt(() => restore(form, JSON.parse(storage().getItem(keyOf(form))) ?? {}));
  for (const type of ["input", "change"]) form.addEventListener(type, () => attempt(() => save(form)));
  form.addEventListener("reset", (event) => event.target === form && setTimeout(() => attempt(() => storage().removeItem(keyOf(form)))));
}

// Remembers the URL that cancels this page's latest run, also across a reload, and returns the previous one.
let latestRun = null;
attempt(() => (latestRun = sessionStorage.getItem(RUN_KEY)));
export function swapLatestRun(url) {
  const previous = latestRun;
  latestRun = url;
  attempt(() => (url ? sessionStorage.setItem(RUN_KEY, url) : sessionStorage.removeItem(RUN_KEY)));
  return previous;
}

// Forms with the same action differ in their hidden fields, such as the user whom they change.
function identify(form) {
  const hidden = [...form.querySelectorAll("input[type=hidden]:not([name=form_key], [name^=shown-])")].map((field) => field.value);
  return JSON.stringify([user, form.getAttribute("action") ?? window.location.pathname, hidden]);
}

// Keeps a form's values until the next page. If it was refused because the login had ended, they are kept until
// the same user sees the form again.
export function keepUnsent(form, wasRefused) {
  const unsent = { form: identify(form), values: read(form), wasRefused };
  attempt(() => sessionStorage.setItem(UNSENT_KEY, JSON.stringify(unsent)));
}

function restoreUnsent() {
  const unsent = JSON.parse(sessionStorage.getItem(UNSENT_KEY));
  if (!unsent) return;
  if (document.getElementById("login-ended")) {
    sessionStorage.setItem(UNSENT_KEY, JSON.stringify({ ...unsent, wasRefused: true }));
    return;
  }
  if (!unsent.wasRefused) {
    sessionStorage.removeItem(UNSENT_KEY);
    return;
  }
  const form = [...document.forms].find((candidate) => identify(candidate) === unsent.form);
  if (!form) return;
  sessionStorage.removeItem(UNSENT_KEY);
  restore(form, unsent.values);
  const notice = document.createElement("p");
  notice.className = "alert alert-warning";
  notice.role = "status";
  notice.textContent = "This has not been sent yet. Check it, and send it again.";
  if (form.querySelector("[type=file]")) notice.append(" If you had chosen files, choose them again.");
  form.closest("details")?.setAttribute("open", "");
  form.before(notice);
  form.addEventListener("submit", () => notice.remove());
  notice.scrollIntoView({ block: "center" });
}

// Lets the text in any form survive signing in again.
export function protectForms() {
  attempt(restoreUnsent);
  document.addEventListener("submit", ({ target: form, defaultPrevented }) => {
    if (user && form.method === "post" && !defaultPrevented) keepUnsent(form, false);
  });
}
