// Renders the OpenAPI document in the user's color scheme.
const dark = window.matchMedia("(prefers-color-scheme: dark)");
const apply = () => document.documentElement.classList.toggle("dark-mode", dark.matches);
dark.addEventListener("change", apply);
apply();
window.addEventListener("load", () => {
  SwaggerUIBundle({ url: "openapi.json", dom_id: "#swagger-ui", defaultModelsExpandDepth: -1, syntaxHighlight: false });
});

// Swagger UI leaves some fields unlabeled for screen readers, and its code blocks cannot be scrolled by keyboard.
const root = document.getElementById("swagger-ui");
new MutationObserver(() => {
  for (const text of root.querySelectorAll("pre")) text.tabIndex = 0;
  for (const button of root.querySelectorAll(".copy-to-clipboard button")) button.ariaLabel = "Copy";
  for (const field of root.querySelectorAll(".opblock :is(input, select, textarea)")) {
    field.ariaLabel ??= field.closest("tr")?.dataset.paramName ?? "Request body";
  }
}).observe(root, { childList: true, subtree: true });
