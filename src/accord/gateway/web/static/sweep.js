// Adds the editor to the sweep form.
import { keepDraft } from "./draft.js";

const form = document.querySelector("form.sweep");
const button = form.querySelector("button.btn-primary");

keepDraft(form);
form.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) button.click();
});

try {
  const { language, source } = form.elements;
  const editor = (await import("./editor.js")).edit(source, language.value);
  language.addEventListener("change", () => editor.speak(language.value));
} catch (error) {
  console.info("The editor failed to load. Using a plain textarea.", error);
}
form.dataset.ready = ""; // the source field is not replaced after this point
