// For all pages: times in the reader's zone, and parts that are drawn anew as things happen.
const PAUSE = 2000; // milliseconds
const PATIENCE = 30000;
const today = new Date().toDateString();

function showTimes(within) {
  for (const time of within.querySelectorAll("time[datetime]")) {
    const moment = new Date(time.dateTime);
    const day = moment.toDateString() === today ? {} : { day: "numeric", month: "short", year: "numeric" };
    time.title ||= time.textContent;
    time.textContent = moment.toLocaleString("en-GB", { ...day, hour: "2-digit", minute: "2-digit", second: "2-digit" });
  }
}

export function pageIn(text) {
  const page = new DOMParser().parseFromString(text, "text/html");
  showTimes(page);
  return page;
}

// Who has no mouse scrolls a wide table by keys, once it can have the focus.
function letScroll() {
  for (const box of document.querySelectorAll(".table-responsive")) {
    if (box.scrollWidth > box.clientWidth || box.scrollHeight > box.clientHeight) box.tabIndex = 0;
  }
}

// The page at an address as it is now; null where the site is away for a moment.
export async function pageAt(address) {
  try {
    const answer = await fetch(address, { signal: AbortSignal.timeout(PATIENCE) });
    return answer.ok && !answer.redirected ? pageIn(await answer.text()) : null;
  } catch {
    return null;
  }
}

// Draws those parts anew that a fresh page has otherwise.
export function refresh(page, within = document) {
  for (const part of within.querySelectorAll("[data-fresh]")) {
    const fresh = page.getElementById(part.id);
    // Whoever has the keyboard in a part keeps it as it is.
    if (!fresh || part.matches(":focus-visible, :active, :has(:focus-visible)")) continue;
    const folds = (one) => [one, ...one.querySelectorAll("details")];
    const now = folds(fresh);
    folds(part).forEach((fold, place) => fold.open && now[place]?.setAttribute("open", ""));
    if (part.outerHTML === fresh.outerHTML) continue;
    const table = (one) => one.querySelector(".table-responsive") ?? one;
    const { scrollLeft, scrollTop } = table(part);
    part.replaceWith(fresh);
    table(fresh).scrollTo(scrollLeft, scrollTop);
  }
  letScroll();
}

async function look() {
  if (document.querySelector("[data-live]") && !document.hidden) {
    const page = await pageAt(window.location.href);
    if (page) refresh(page);
    const stale = document.getElementById("stale");
    if (page) stale.textContent = "";
    else stale.textContent ||= "This page is not up to date. It keeps trying; reload it to see why.";
  }
  setTimeout(look, PAUSE);
}

// Fields for times come in UTC and are sent in UTC. Between, they are in the reader's zone.
for (const field of document.querySelectorAll("input[type=datetime-local]")) {
  if (field.defaultValue) {
    const moment = new Date(`${field.defaultValue}Z`);
    field.defaultValue = new Date(moment - moment.getTimezoneOffset() * 60000).toISOString().slice(0, 19);
  }
  field.form.addEventListener("formdata", ({ formData }) => {
    if (field.value) formData.set(field.name, new Date(field.value).toISOString());
  });
}

// A list of choices closes by Escape, or by a click beside it.
function closeChoices(event) {
  for (const open of document.querySelectorAll(".choice[open]")) {
    if (event.key === "Escape") open.firstElementChild.focus();
    if (event.key === "Escape" || !open.contains(event.target)) open.open = false;
  }
}

document.addEventListener("click", closeChoices);
document.addEventListener("keyup", closeChoices);
document.addEventListener("toggle", letScroll, true);
window.addEventListener("resize", letScroll);
document.querySelector("form[data-continue]")?.submit();
showTimes(document);
letScroll();
setTimeout(look, PAUSE);
