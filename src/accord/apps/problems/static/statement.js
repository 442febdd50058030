// Formulas align their rows with inline styles, which the content security policy allows only from a script.
for (const element of document.querySelectorAll(".statement math [data-style]")) {
  element.style.cssText = element.dataset.style;
}
