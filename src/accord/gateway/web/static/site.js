// Shared by all pages: local times and live refresh.
import { protectForms } from "./draft.js";

const POLL_INTERVAL_MS = 2000;
const RELOAD_DELAY_MS = 3000;
const FETCH_TIMEOUT_MS = 30000;
const today = new Date().toDateString();

function localizeTimes(root) {
  for (const time of root.querySelectorAll("time[datetime]")) {
    const moment = new Date(time.dateTime);
    const hasZone = "zone" in time.dataset;
    const day = moment.toDateString() === today && !hasZone ? {} : { day: "numeric", month: "short", year: "numeric" };
    const end = hasZone ? { second: moment.getSeconds() ? "2-digit" : undefined, timeZoneName: "short" } : { second: "2-digit" };
    time.title ||= time.textContent;
    time.textContent = moment.toLocaleString("en-GB", { ...day, hour: "2-digit", minute: "2-digit", ...end });
  }
}

export function parsePage(text) {
  const page = new DOMParser().parseFromString(text, "text/html");
  localizeTimes(page);
  return page;
}

// A wide table must be focusable to be scrolled by keyboard.
function makeTablesFocusable() {
  for (const wrapper of document.querySelectorAll(".table-responsive")) {
    if (wrapper.scrollWidth > wrapper.clientWidth || wrapper.scrollHeight > wrapper.clientHeight) wrapper.tabIndex = 0;
  }
}

// Fetches and parses a page. Returns null on an error or a redirect.
export async function fetchPage(url, timeoutMs = FETCH_TIMEOUT_MS) {
  try {
    const response = await fetch(url, { signal: AbortSignal.timeout(timeoutMs) });
    return response.ok && !response.redirected ? parsePage(await response.text()) : null;
  } catch {
    return null;
  }
}

// Reloads the page once Accord responds. A proxy's own error page would never recover.
export function reloadWhenServed() {
  setTimeout(async () => {
    const options = { headers: { Accept: "application/json" }, signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) };
    const response = await fetch(window.location.href, options).catch(() => null);
    const isOwnError = response?.headers.get("Content-Type") === "application/problem+json";
    if (response && (isOwnError || (response.status < 500 && response.status !== 404))) window.location.reload();
    else reloadWhenServed();
  }, RELOAD_DELAY_MS);
}

// Replaces each [data-fresh] element that differs in the newly fetched page.
export function refresh(page, root = document) {
  for (const part of root.querySelectorAll("[data-fresh]")) {
    const fresh = page.getElementById(part.id);
    // Replacing an element that is in use would take the focus away.
    if (!fresh || part.matches(":focus-visible, :active, :has(:focus-visible)")) continue;
    const detailsIn = (element) => [element, ...element.querySelectorAll("details")];
    const freshDetails = detailsIn(fresh);
    detailsIn(part).forEach((details, index) => details.open && freshDetails[index]?.setAttribute("open", ""));
    const formKey = part.querySelector("[name=form_key]"); // each rendering has a new one, which is no change
    if (formKey) for (const field of fresh.querySelectorAll("[name=form_key]")) field.value = formKey.value;
    if (part.outerHTML === fresh.outerHTML) continue;
    const table = (element) => element.querySelector(".table-responsive") ?? element;
    const { scrollLeft, scrollTop } = table(part);
    part.replaceWith(fresh);
    table(fresh).scrollTo(scrollLeft, scrollTop);
  }
  makeTablesFocusable();
}

async function poll() {
  if (document.querySelector("[data-live]") && !document.hidden) {
    const page = await fetchPage(window.location.href);
    if (page) refresh(page);
    const stale = document.getElementById("stale");
    if (page) stale.textContent = "";
    else stale.textContent ||= "This page is not up to date. Retrying; reload it to see the error.";
  }
  setTimeout(poll, POLL_INTERVAL_MS);
}

// The server reads and writes UTC, but the user edits local time, unless the field has its own zone.
for (const name of document.querySelectorAll("[data-zone-name]")) name.textContent = Intl.DateTimeFormat().resolvedOptions().timeZone.replaceAll("_", " ");
for (const field of document.querySelectorAll("input[type=datetime-local]:not([data-fixed-zone])")) {
  if (field.defaultValue) {
    const moment = new Date(`${field.defaultValue}Z`);
    field.defaultValue = new Date(moment - moment.getTimezoneOffset() * 60000).toISOString().slice(0, 19);
  }
  field.form.addEventListener("formdata", ({ formData }) => {
    if (field.value) formData.set(field.name, new Date(field.value).toISOString());
  });
}

// Escape or a click outside closes a dropdown.
function closeDropdowns(event) {
  for (const open of document.querySelectorAll(".choice[open]")) {
    if (event.key === "Escape") open.firstElementChild.focus();
    if (event.key === "Escape" || !open.contains(event.target)) open.open = false;
  }
}

// The second click of a double click may land on the next page, whose form the server cannot know for a repetition.
function ignoreSecondClick(event) {
  const button = event.target.closest("button");
  if (event.detail > 1 && button?.type === "submit" && button.form?.method === "post") event.preventDefault();
}

document.addEventListener("click", ignoreSecondClick);
document.addEventListener("click", closeDropdowns);
document.addEventListener("keyup", closeDropdowns);
document.addEventListener("toggle", makeTablesFocusable, true);
window.addEventListener("resize", makeTablesFocusable);
document.getElementById("sign-out")?.addEventListener("submit", () => sessionStorage.clear()); // deletes the saved form drafts
document.querySelector("form[data-continue]")?.submit();
protectForms();
localizeTimes(document);
makeTablesFocusable();
setTimeout(poll, POLL_INTERVAL_MS);
