// A new course starts with the teacher's time zone. This is not a module, so that it runs before site.js
// restores a form that was not sent.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
for (const option of document.querySelectorAll("[data-browser-zone] option")) {
  if (option.value === zone) option.selected = true;
}
