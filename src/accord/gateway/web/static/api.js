// Draws the API's document, dark where the reader likes it so.
const dark = window.matchMedia("(prefers-color-scheme: dark)");
const apply = () => document.documentElement.classList.toggle("dark-mode", dark.matches);
dark.addEventListener("change", apply);
apply();
window.addEventListener("load", () => {
  SwaggerUIBundle({ url: "openapi.json", dom_id: "#swagger-ui", defaultModelsExpandDepth: -1, syntaxHighlight: false });
});

// Swagger UI gives some fields no names for screen readers, and lets no keys scroll its texts.
const calls = document.getElementById("swagger-ui");
new MutationObserver(() => {
  for (const text of calls.querySelectorAll("pre")) text.tabIndex = 0;
  for (const button of calls.querySelectorAll(".copy-to-clipboard button")) button.ariaLabel = "Copy";
  for (const field of calls.querySelectorAll(".opblock :is(input, select, textarea)")) {
    field.ariaLabel ??= field.closest("tr")?.dataset.paramName ?? "Body of the request";
  }
}).observe(calls, { childList: true, subtree: true });
