// Updates a batch's progress live, and reloads the page when the batch is done.
import { fetchPage, refresh, reloadWhenServed } from "./site.js";

(() => {
  const live = document.getElementById("live");
  if (!live || !window.EventSource) return;

  const BAR_WIDTH = 1000; // in SVG units
  const MIN_SEGMENT_WIDTH = 3; // keeps small segments visible
  const LIST_REFRESH_INTERVAL_MS = 5000;
  const bar = live.querySelector(".bar");
  const byId = (id) => document.getElementById(id);
  const formatCount = (number) => number.toLocaleString("en-US");
  const sum = (numbers) => numbers.reduce((total, value) => total + value, 0);
  let lastRefresh = Date.now();
  let refreshing = false;

  function formatDuration(time) {
    const seconds = Math.max(1, Math.round(time));
    const units = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
    for (let n = 0; n + 1 < units.length; n++) {
      const [[length, unit], [finer, part]] = [units[n], units[n + 1]];
      const rest = Math.floor((seconds % length) / finer);
      if (seconds >= length) return `${Math.floor(seconds / length)} ${unit}${rest ? ` ${rest} ${part}` : ""}`;
    }
    return `${seconds} s`;
  }

  function formatRate(perSecond) {
    const slow = perSecond > 0 && perSecond < 0.1;
    const number = slow ? perSecond * 60 : perSecond;
    const digits = number >= 100 ? formatCount(Math.round(number)) : String(Number(number.toPrecision(3)));
    return `${digits} tasks/${slow ? "min" : "s"}`;
  }

  function drawBar(batch) {
    const parts = [...bar.children];
    const counts = parts.map((part) => sum(part.dataset.statuses.split(" ").map((status) => batch.display_counts[status] || 0)));
    const widths = counts.map((count) => (count ? Math.max(MIN_SEGMENT_WIDTH, Math.round((BAR_WIDTH * count) / batch.total)) : 0));
    widths[widths.indexOf(Math.max(...widths))] -= Math.max(0, sum(widths) - BAR_WIDTH);
    let start = 0;
    parts.forEach((part, n) => {
      part.setAttribute("x", start);
      part.setAttribute("width", widths[n]);
      start += widths[n];
    });
    updateAriaValues(batch, parts.map((part) => part.getAttribute("class").replace("bar-", "")), counts);
  }

  function updateAriaValues(batch, kinds, counts) {
    const doneCount = sum(counts.filter((_, n) => kinds[n] !== "running"));
    const phrases = [`${formatCount(doneCount)} of ${formatCount(batch.total)} tasks done`];
    kinds.forEach((kind, n) => {
      if (counts[n] && kind !== "success") phrases.push(`${formatCount(counts[n])} ${kind}`);
    });
    bar.setAttribute("aria-valuenow", doneCount);
    bar.setAttribute("aria-valuemax", batch.total);
    bar.setAttribute("aria-valuetext", phrases.join(", "));
  }

  function drawCounts(batch) {
    for (const item of live.querySelectorAll("[data-status]")) setCount(item, batch.display_counts[item.dataset.status] || 0);
    setCount(byId("to-generate"), batch.to_generate);
    byId("explanation").textContent = batch.explanation;
    byId("status").firstElementChild.textContent = batch.status;
    byId("rate").textContent = formatRate(batch.rate);
    byId("eta-part").hidden = batch.eta === null;
    if (batch.eta !== null) byId("eta").textContent = formatDuration(batch.eta);
  }

  function setCount(item, count) {
    item.hidden = !count;
    item.querySelector("[data-number]").textContent = formatCount(count);
  }

  // The lists are fetched as HTML, so that only the server renders them.
  async function refreshLists() {
    if (refreshing || document.hidden || Date.now() - lastRefresh < LIST_REFRESH_INTERVAL_MS) return;
    refreshing = true;
    const page = await fetchPage(window.location.href);
    if (page) refresh(page);
    refreshing = false;
    lastRefresh = Date.now();
  }

  const source = new EventSource(live.dataset.events);
  source.addEventListener("state", (event) => {
    const batch = JSON.parse(event.data);
    drawBar(batch);
    drawCounts(batch);
    refreshLists();
  });
  source.addEventListener("done", () => {
    source.close();
    window.location.reload();
  });
  source.addEventListener("error", () => {
    // EventSource does not reconnect after a response that is not a stream, such as a 503 during startup.
    if (source.readyState === EventSource.CLOSED) reloadWhenServed();
  });
})();
