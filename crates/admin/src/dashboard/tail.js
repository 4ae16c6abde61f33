// The tail section. It polls the node only between Start and Stop.

import { h, set, table, text } from "./dom.js";
import { bytes, ms, shortList, timeOfDay } from "./format.js";
import { apiUrl } from "./session.js";

const MAX_ENTRIES = 100;
const RETRY_DELAY_MS = 1000;
/** The node holds a poll for up to 2 s. */
const POLL_TIMEOUT_MS = 8000;

/** The name, label and tooltip of each filter. */
const FILTERS = [
  ["rule", "Rule", "Name of a rule"],
  ["route", "Route", "Name of a route"],
  ["status", "Status", "Status codes or classes, such as 429,5xx"],
  ["client", "Client", "IP address or network"],
  ["user", "User", "User name, or the identity in a client certificate"],
  ["method", "Method", "HTTP method"],
  ["host", "Host", "Host or TLS server name"],
  ["path", "Path", "Path prefix, such as /api"],
  ["backend", "Backend", "Name or address of a backend"],
  ["reason", "Reason", "Access log reason, such as rate_limited"],
  ["slower_than", "Slower than", "Duration, such as 500ms"],
  ["node", "Node", "Name of a node"],
];

const url = ({ host, path }) => (path?.startsWith("/") ? (host ?? "") + path : (path ?? host ?? ""));
const summary = (e) => ("status" in e ? `${e.method ?? "–"} ${url(e)}` : `${e.protocol ?? "TCP"} ${e.server_name ?? e.listener}`);
const allFields = (e) => Object.entries(e).filter(([, value]) => value !== null).map(([name, value]) => `${name}: ${value}`).join("\n");
const level = (e) => (e.status >= 500 ? "bad" : e.status >= 400 || (!e.status && e.reason !== "ok") ? "warn" : "");

const columns = [
  { name: "Time", title: "When the request or connection ended, in your time zone", cell: text((e) => timeOfDay(e.time), (e) => e.time) },
  { name: "Node", title: "The node that served it", cell: text((e) => e.node) },
  { name: "Client", title: "Client address", cell: text((e) => e.client) },
  { name: "Rule", title: "Rule and route", cell: text((e) => (e.route ? `${e.rule}/${e.route}` : e.rule)) },
  { name: "Status", number: true, title: "HTTP status", cell: text((e) => e.status || "–") },
  { name: "Request", wide: true, title: "Method and URL, or the protocol of a connection", cell: text((e) => summary(e).replace(/(?<=^.{200}).+/su, "…"), allFields) },
  { name: "Duration", number: true, title: "Total duration", cell: text((e) => ms(e.total_ms)) },
  { name: "Size", number: true, title: "Bytes sent to the client", cell: text((e) => (e.partial ? "–" : bytes(e.bytes_down))) },
  { name: "Backend", title: "The last backend that was tried", cell: text((e) => e.backend_name ?? e.backend ?? "–") },
  { name: "Reason", title: "The reason, as in the access log", cell: text((e) => e.reason) },
];

const post = (body, options) => fetch(apiUrl("api/v1/tail"), { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body), ...options });

/** Polls until `signal` is aborted, or the node rejects the tail. Returns the reason for a rejection. */
async function follow(filter, signal, onBatch, onOutage) {
  let after;
  while (!signal.aborted) {
    const timeout = AbortSignal.timeout(POLL_TIMEOUT_MS);
    // The first poll must complete, because its response identifies the session to close.
    const response = await post({ filter, after }, { signal: after ? AbortSignal.any([signal, timeout]) : timeout }).catch(() => null);
    const batch = await response?.json().catch(() => null);
    after = batch?.next ?? after;
    if (signal.aborted) break;
    if (response?.ok && batch) {
      onBatch(batch);
    } else if (response?.status >= 400 && response.status < 500) {
      return batch?.error ?? `the node returned status ${response.status}`;
    } else {
      onOutage();
      await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
    }
  }
  // If this request fails, the session expires.
  if (after) post({ after, close: true }).catch(() => {});
  return null;
}

const sentence = (words) => (words.endsWith("?") ? words : `${words}.`);

function describeLosses({ missing, filter_warning }, dropped, interrupted) {
  return [
    filter_warning && sentence(`Check the filter: ${filter_warning}`),
    ...missing.map(({ node, why }) => `Entries from ${node} are missing: it ${why}.`),
    dropped > 0 && `Dropped ${dropped} of the entries; narrow the filter.`,
    interrupted.size > 0 && `The tail was interrupted; entries from ${shortList([...interrupted])} may be missing.`,
  ].filter(Boolean).join(" ");
}

/** Adds the filter form and the table to `section`. */
export function mountTail(section) {
  const inputs = FILTERS.map(([name, label, title]) => h("input", { name, title, placeholder: label, "aria-label": label, autocomplete: "off" }));
  const stopButton = h("button", { type: "button", title: "Stop following, and keep the entries", hidden: true, click: () => stop("Stopped.") }, "Stop");
  const startButton = h("button", { type: "submit", title: "Follow the matching traffic of all nodes" }, "Start");
  const form = h("form", { submit: start }, ...inputs, startButton, stopButton);
  const status = h("p", { class: "quiet", role: "status", title: "State of the tail" });
  const losses = h("p", { class: "warn", title: "Traffic that the table lacks" });
  section.append(form, status, losses);
  const draw = table(section, "Latest requests and connections", columns, (entry) => entry);
  let running;
  let finished = Promise.resolve();
  let entries = [];
  const redraw = () => document.hidden || draw(entries, level);
  document.addEventListener("visibilitychange", redraw);
  draw(entries);

  function stop(message) {
    running?.abort();
    if (document.activeElement === stopButton) startButton.focus();
    stopButton.hidden = true;
    set(status, message);
  }

  async function start(event) {
    event.preventDefault();
    stop("Starting…");
    running = new AbortController();
    const { signal } = running;
    stopButton.hidden = false;
    const filter = Object.fromEntries(inputs.map(({ name, value }) => [name, value.trim()]).filter(([, value]) => value));
    const interrupted = new Set();
    let [missing, dropped] = [[], 0];
    let previous;
    entries = [];
    draw(entries);
    set(losses, "");
    const showBatch = (batch) => {
      entries = [...batch.entries.toReversed(), ...entries].slice(0, MAX_ENTRIES);
      for (const count of Object.values(batch.dropped)) dropped += count;
      for (const node of batch.interrupted) interrupted.add(node);
      // A restarted node cannot name the peers that it has not rejoined yet.
      if (previous && previous.next.session !== batch.next.session) for (const node of previous.nodes) interrupted.add(node);
      previous = batch;
      // The table still has a gap after a node recovers.
      for (const { node } of missing) if (batch.nodes.includes(node)) interrupted.add(node);
      missing = batch.missing.filter(({ node }) => !batch.nodes.includes(node));
      set(status, `Following ${shortList(batch.nodes) || "no nodes"}. The table keeps the latest ${MAX_ENTRIES} entries.`);
      set(losses, describeLosses(batch, dropped, interrupted));
      redraw();
    };
    const run = () => follow(filter, signal, showBatch, () => set(status, "The node is not responding; retrying."));
    // Tails run one at a time, so that repeated starts cannot exhaust the node's sessions.
    finished = finished.then(run, run);
    const rejection = await finished;
    if (rejection) stop(sentence(`Cannot follow the traffic: ${rejection}`));
  }
}
