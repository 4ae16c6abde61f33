// Entry point: subscribes to the node's overview stream, keeps the latest state and draws it.

import { set, setMessage } from "./dom.js";
import { setState, allowed, ban, reload, signOut } from "./actions.js";
import { drawDetail, selection } from "./detail.js";
import { withEvent } from "./events.js";
import { extend } from "./history.js";
import { draw, drawNavigation } from "./sections.js";
import { listen } from "./stream.js";
import { drawSummary } from "./summary.js";
import { mountTail } from "./tail.js";
import { setClock, shortList, span } from "./format.js";
import { apiUrl, followSignInLinks, grants, showSignIn, tokens } from "./session.js";

/** The node sends an update every second. After this many seconds without one, the data is stale. */
const STALE_AFTER_S = 5;

const byId = (id) => document.getElementById(id);
const state = {};
let [lastUpdate, words, pending, linkError] = [0, [], false, null];

/** Applies an update, which has complete lists or the changed fields of rows by index. */
function applyUpdate(update) {
  for (const [name, part] of Object.entries(update)) {
    const old = state[name];
    if (!Array.isArray(old) || Array.isArray(part)) state[name] = part;
    else for (const [index, fields] of Object.entries(part)) old[index] = { ...old[index], ...fields };
  }
  if (update.now) setClock(update.now);
  if (state.history) extend(state.history, state.rules, update.history !== undefined);
  lastUpdate = performance.now();
  scheduleRender();
}

function addEvent(event) {
  state.events = withEvent(state.events ?? [], event);
  scheduleRender();
}

/** Batches updates into the next frame. A hidden page gets no frames, so it draws nothing. */
function scheduleRender() {
  if (pending) return;
  pending = true;
  requestAnimationFrame(() => {
    pending = false;
    render();
  });
}

function render() {
  if (!state.verdict) return;
  setState(state);
  drawSummary(state);
  const { level } = state.verdict;
  document.title = `${level === "good" ? "" : `${level === "bad" ? "✖" : "!"} `}${state.node} – tidegate`;
  set(byId("about"), `${state.node}, ${state.version}`, "The node that serves this page, and its version");
  byId("read-only").hidden = !state.read_only;
  const isVisitor = Boolean(state.read_only?.includes("sign-in link"));
  byId("sign-out").hidden = isVisitor || !tokens().page_token;
  // A page that is read-only for any other reason can still use the tail.
  byId("tail").hidden = isVisitor || !grants("api/v1/tail");
  for (const id of ["reload", "ban"]) byId(id).hidden = !allowed(id);
  document.documentElement.classList.toggle("read-only", !allowed());
  setMessage(byId("read-only"), `This page is read-only: ${(isVisitor && linkError) || state.read_only}.`);
  const gaps = coverage(state.nodes);
  byId("coverage").hidden = !gaps;
  set(byId("coverage"), gaps, "Nodes that do not report all metrics");
  const selected = selection();
  document.querySelector("main").classList.toggle("detail-open", selected !== null);
  drawDetail(state, selected, scheduleRender);
  if (!selected) draw(state, words);
  drawNavigation(state);
}

/** Names the nodes whose traffic is missing from some metrics. */
function coverage(nodes) {
  const truncated = shortList(nodes.filter((node) => node.metrics === "truncated").map((node) => node.name));
  return truncated && `Backend traffic from ${truncated} is incomplete (too many active backends).`;
}

/** Switches between the overview and a detail view. */
function navigate({ oldURL }) {
  render();
  const previous = new URL(oldURL).hash;
  if (selection() || !previous.startsWith("#rule=")) return;
  // The target was hidden when the browser tried to scroll to it.
  byId(location.hash.slice(1))?.scrollIntoView();
  // Keyboard users continue at the link that opened the view.
  if (!["", "#rules"].includes(location.hash)) return;
  [...document.querySelectorAll("#rules td a")].find((link) => link.hash === previous)?.focus();
}
addEventListener("hashchange", navigate);

/** Shows why the node rejected the stream. */
async function showRejection() {
  const response = await fetch(apiUrl("api/v1/overview")).catch(() => null);
  if (response?.status === 401) showSignIn();
  if (response?.status === 403) setMessage(byId("verdict").querySelector("h2"), (await response.json()).error);
}

setInterval(() => {
  const silent = lastUpdate === 0 ? null : (performance.now() - lastUpdate) / 1000;
  const old = silent === null || silent > STALE_AFTER_S;
  document.documentElement.classList.toggle("old", old);
  if (old && lastUpdate) {
    // The last summary may no longer be true.
    byId("verdict").dataset.level = "bad";
    set(byId("told"), `No updates from ${state.node}`);
    set(byId("verdict").querySelector("h2"), `No updates from ${state.node} for ${span(silent)}. The data below is stale; open the dashboard of another node`);
  }
  set(byId("live"), silent === null ? "connecting…" : old ? `no updates for ${span(silent)}` : "live");
}, 1000);

byId("filter").addEventListener("input", (event) => {
  words = event.target.value.toLowerCase().split(/\s+/).filter(Boolean);
  // The filter applies to the overview.
  if (selection()) location.hash = "";
  scheduleRender();
});

const themes = ["", "light", "dark"];
function theme(next) {
  document.documentElement.dataset.theme = next;
  localStorage.setItem("theme", next);
}
theme(localStorage.getItem("theme") ?? "");
const nextTheme = () => theme(themes[(themes.indexOf(document.documentElement.dataset.theme) + 1) % themes.length]);
byId("theme").addEventListener("click", nextTheme);
byId("reload").addEventListener("click", reload);
byId("ban").addEventListener("click", () => ban());
byId("expand").addEventListener("click", ({ target }) => {
  target.ariaPressed = String(target.ariaPressed !== "true");
  for (const group of document.querySelectorAll("#backends details")) group.touched = false;
  scheduleRender();
});
byId("idle").addEventListener("click", ({ target }) => {
  target.ariaPressed = String(target.ariaPressed !== "true");
  render();
});
// A "Show all" button has changed its state by the time its click bubbles up.
document.addEventListener("click", ({ target }) => target.matches(".more") && render());

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, dialog")) return;
  const jump = { r: "rules", b: "backends", l: "limits", n: "nodes", e: "events", v: "verdict" }[event.key];
  if (selection() && (jump || event.key === "Escape")) location.hash = jump ?? "rules";
  else if (jump) byId(jump).scrollIntoView({ behavior: "smooth" });
  else if (event.key === "/") byId("filter").focus();
  else if (event.key === "t") nextTheme();
  else if (event.key === "R") reload();
  else return;
  event.preventDefault();
});

followSignInLinks((error) => {
  linkError = error;
  scheduleRender();
});
mountTail(byId("tail"));
listen((kind, data) => (kind === "happened" ? addEvent : applyUpdate)(JSON.parse(data)), showRejection);
byId("sign-out").addEventListener("click", signOut);
