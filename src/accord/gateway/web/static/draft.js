// Keeps what was typed into a form in the browser, so that a reload does not lose it.
const FIELDS = "textarea[name], select[name], input[name]:not([type=file], [type=hidden])";
const { user } = document.body.dataset;
const KEY = `accord draft ${user ?? ""} ${window.location.pathname}`;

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

function save(form) {
  const draft = {};
  for (const field of fieldsOf(form)) (draft[field.name] ??= []).push(valueOf(field));
  storage().setItem(KEY, JSON.stringify(draft));
}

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
  attempt(() => restore(form, JSON.parse(storage().getItem(KEY)) ?? {}));
  for (const type of ["input", "change"]) form.addEventListener(type, () => attempt(() => save(form)));
  form.addEventListener("reset", (event) => event.target === form && setTimeout(() => attempt(() => storage().removeItem(KEY))));
}
