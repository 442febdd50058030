// A new course starts with the teacher's time zone.
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
for (const option of document.querySelectorAll("[data-browser-zone] option")) {
  if (option.value === zone) option.selected = true;
}
