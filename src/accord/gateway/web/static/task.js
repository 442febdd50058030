// Streams a task's status and output, then shows its result.
import { fetchPage, parsePage, refresh, reloadWhenServed } from "./site.js";

const MAX_OUTPUT_CHARS = 200000; // the download has the full output
const STATUS_INTERVAL_MS = 5000;
const RECONNECT_DELAY_MS = 2000;
const SERVER_GONE = "The server does not respond, so this status may be out of date. Retrying.";

function chunkBytes(chunk) {
  if (chunk.text !== undefined) return new TextEncoder().encode(chunk.text);
  return Uint8Array.from(atob(chunk.base64), (c) => c.charCodeAt(0));
}

function appendOutput(pane, name, text) {
  const span = document.createElement("span");
  span.textContent = text;
  if (name === "stderr") span.className = "from-stderr";
  if (name.startsWith("compile_")) span.className = "from-compiler";
  const atEnd = pane.scrollHeight - pane.scrollTop - pane.clientHeight < 40;
  pane.append(span);
  while (pane.textContent.length > MAX_OUTPUT_CHARS && pane.childNodes.length > 1) pane.firstChild.remove();
  if (atEnd) pane.scrollTop = pane.scrollHeight;
  return span;
}

// Posts a form of the task's page. Returns null if the server answered with the task, or else what went wrong.
async function post(url, body) {
  try {
    const response = await fetch(url, { method: "POST", headers: { Accept: "text/html" }, body });
    const page = parsePage(await response.text());
    if (response.ok && page.getElementById("outcome")) return null;
    if (response.status === 401) return "Your login has ended. Sign in again in another tab.";
    return page.querySelector(".notice p")?.textContent ?? "Try again.";
  } catch {
    return "The server did not respond.";
  }
}

// Follows the task shown in the 'result' element, and calls 'onDone' with its final page.
// Returns a function that stops this.
export function follow(result, onDone) {
  const { events, page: url } = result.dataset;
  const pane = result.querySelector("#live-output");
  const streams = new Map(); // decoding state per stream of the newest replica
  let newestReplica = -1;
  let latestRequest = 0; // responses to older requests are ignored
  let isStopped = false;
  let source;

  async function fetchStatus() {
    const page = await fetchPage(url, 2 * STATUS_INTERVAL_MS);
    Object.assign(result.querySelector("#server-gone"), { hidden: Boolean(page), textContent: page ? "" : SERVER_GONE });
    return page;
  }

  async function refreshStatus() {
    latestRequest += 1;
    const request = latestRequest;
    const page = await fetchStatus();
    if (page && request === latestRequest && source.readyState !== EventSource.CLOSED) refresh(page);
  }

  // An event stream does not notice a server that has only fallen silent.
  const timer = setInterval(() => document.hidden || refreshStatus(), STATUS_INTERVAL_MS);

  function close() {
    source.close();
    clearInterval(timer);
  }

  async function finish() {
    close();
    const page = await fetchPage(url);
    if (isStopped) return;
    if (!page) {
      fetchStatus();
      setTimeout(finish, 1000);
      return;
    }
    page.getElementById("result").append(failures); // a line that was still on its way may yet be refused
    onDone(page);
  }

  function showOutput(event) {
    const chunk = JSON.parse(event.data);
    if (chunk.replica < newestReplica) return;
    if (chunk.replica > newestReplica) {
      newestReplica = chunk.replica;
      streams.clear();
      pane.textContent = "";
    }
    if (!streams.has(chunk.stream)) streams.set(chunk.stream, { seen: 0, decoder: new TextDecoder() });
    const state = streams.get(chunk.stream);
    const skip = state.seen - chunk.offset; // a reconnect repeats earlier output
    if (skip >= chunk.size) return;
    state.seen = chunk.offset + chunk.size;
    appendOutput(pane, chunk.stream, state.decoder.decode(chunkBytes(chunk).subarray(Math.max(0, skip)), { stream: true }));
  }

  function connect() {
    if (isStopped) return;
    source = new EventSource(events);
    source.addEventListener("output", showOutput);
    source.addEventListener("state", refreshStatus);
    source.addEventListener("done", finish);
    source.addEventListener("error", () => {
      refreshStatus();
      // EventSource does not reconnect after a response that is not a stream, such as a 503 during startup.
      if (source.readyState !== EventSource.CLOSED) return;
      if (result.closest("[data-playground]")) setTimeout(connect, RECONNECT_DELAY_MS); // a reload would lose the run
      else reloadWhenServed();
    });
  }

  connect();
  const failures = document.createElement("div");
  result.append(failures);
  let sent = Promise.resolve(); // lines arrive in the order in which they were typed
  result.addEventListener("submit", (event) => {
    event.preventDefault(); // the event stream reports the effect of a cancel or an input line
    event.stopPropagation(); // the result may be nested in the playground form
    const url = event.target.action;
    const body = new FormData(event.target, event.submitter);
    const line = body.get("line");
    const echo = line ? appendOutput(pane, "stdin", `${line}\n`) : null;
    const form = event.target;
    form.reset();
    failures.replaceChildren();
    sent = sent.then(async () => {
      const reason = await post(url, body);
      if (reason === null) return;
      echo?.remove();
      const failure = document.createElement("p");
      failure.className = "alert alert-danger text-break mt-2";
      failure.role = "alert";
      failure.textContent = line ? `Sending “${line}” failed. ${reason}` : `The request failed. ${reason}`;
      failures.append(failure);
      if (line) form.elements.line.value ||= line;
    });
  });
  return () => {
    isStopped = true;
    close();
  };
}

const result = document.getElementById("result");
if (result?.dataset.events) follow(result, (page) => document.getElementById("main").replaceWith(page.getElementById("main")));
