// Backends, grouped by the pool (upstream, rule or route) that contains them.

import * as actions from "./actions.js";
import { h, message, reconcile, set, table, text, worstFirst } from "./dom.js";
import { statusColumn } from "./statuses.js";
import { active, errorsCell, rateText } from "./traffic.js";
import { ago, ms, natural, number, percent, perSecond, shortList } from "./format.js";

const MAX_DOTS = 60;

/** The backends of a group with weight 0 are often stopped on purpose. */
export const backendLevel = (backend) => (backend.idle ? "" : ({ down: "bad", ejected: "bad", drain: "warn" })[backend.state] ?? "");

/** One row for each group of each upstream with groups. */
export const groupRows = (upstreams = []) => upstreams.flatMap(({ name, groups }) => groups.map((group) => ({ ...group, service: name })));

export const groupLevel = (group) => (group.weight > 0 && group.backends_up === 0 ? "bad" : "");

export const groupColumns = [
  { name: "Service", title: "The upstream that has groups", cell: text((g) => g.service) },
  { name: "Group", title: "The upstream that lists the group's backends", cell: text((g) => g.upstream) },
  { name: "Share", number: true, title: "The group's share of the total weight", cell: text((g) => percent(g.share), (g) => `weight ${g.weight}`) },
  { name: "Rate", number: true, title: "HTTP requests and TCP connections per second, including retries", cell: text((g) => perSecond(g.rate)) },
  { name: "Error rate", number: true, title: "The share of 5xx responses, failed requests and failed connection attempts", cell: (td, g) =>
    set(td, g.rate > 0 ? percent(Math.min(1, g.errors / g.rate)) : "–", undefined, g.errors > 0 ? "number bad" : "number") },
  { name: "Backends", wide: true, title: "Available backends", cell: text((g) => `${g.backends_up} of ${g.backends_total} up`) },
];

/** `lb2 down, lb1 up`: nodes that disagree with the cluster's decision come first. */
function votes(backend) {
  const decision = ["up", "standby"].includes(backend.state) ? "up" : "down";
  const all = Object.entries(backend.votes ?? {}).sort(([one, a], [other, b]) => (a === decision) - (b === decision) || natural(one, other));
  return all.map(([node, vote]) => `${node} ${vote}`).join(", ");
}

function details(backend) {
  const reason = backend.why || backend.check.replace(/^by /, "checked by ");
  return backend.otherPools?.length ? `${reason}; also in ${shortList(backend.otherPools)}` : reason;
}

export const backendColumns = [
  { name: "Backend", title: "The name and the resolved address", cell: text((b) => actions.backendName(b), (b) => (b.name === b.address ? "" : b.name)) },
  { name: "State", title: "The state that the cluster has agreed on", cell: (td, b) => set(td, b.state, b.why, `state ${b.state}`) },
  { name: "For", number: true, title: "Time in this state", cell: text((b) => ago(b.since)) },
  { name: "Rate", number: true, title: "HTTP requests, TCP connections or UDP flows per second, including retries and failed connection attempts", cell: text(rateText) },
  { name: "Errors", number: true, title: "5xx responses, failed requests and failed connection attempts per second", cell: errorsCell },
  statusColumn,
  { name: "p50", number: true, title: "Median time to the response headers", cell: text((b) => ms(b.p50)) },
  { name: "p99", number: true, title: "99th percentile of the time to the response headers", cell: text((b) => ms(b.p99)) },
  { name: "Active", number: true, title: "Open connections or in-flight requests on all nodes, and the limit on this node", cell: text(active) },
  { name: "Weight", number: true, title: "Load balancing weight", cell: text((b) => b.weight + (b.backup ? ", backup" : "")) },
  { name: "Votes", number: true, title: "Nodes that see the backend as up / nodes that check it", cell: text((b) => {
    const all = Object.values(b.votes ?? {});
    return all.length ? `${all.filter((vote) => vote === "up").length}/${all.length}` : "–";
  }, votes) },
  { name: "Check", number: true, title: "Duration of the last successful health check", cell: text((b) => ms(b.latency_ms)) },
  { name: "Details", wide: true, title: "The reason for the state, or the result of the last health check", cell: message(details, votes) },
  { name: "Actions", acts: true, title: "Actions apply to all nodes and ask for confirmation", cell: (td, b) => {
    actions.button(td, "drain", actions.backendName(b), "Stop new connections and let open ones finish", () => actions.drain(b)).hidden ||= b.state === "drain";
    actions.button(td, "undrain", actions.backendName(b), "Return the backend to service", () => actions.undrain(b)).hidden ||= b.state !== "drain";
    actions.button(td, "weight", actions.backendName(b), "Change the weight", () => actions.setWeight(b));
  } },
];

/** Marks repeats of an unavailable backend as `duplicate`, and lists their pools in `otherPools` of its first row. */
export function markDuplicates(backends) {
  const firstRows = new Map();
  return backends.map((backend) => {
    if (backendLevel(backend) === "") return backend;
    const key = `${backend.address} ${backend.state}`;
    if (!firstRows.has(key)) return firstRows.set(key, { ...backend, otherPools: [] }).get(key);
    firstRows.get(key).otherPools.push(backend.rule);
    return { ...backend, duplicate: true };
  });
}

/** The pools in display order. Only the first pool that contains an unavailable backend `reports` it. */
function pools(backends) {
  const all = new Map();
  for (const backend of markDuplicates(backends)) {
    if (!all.has(backend.rule)) all.set(backend.rule, { name: backend.rule, backends: [], reports: false });
    const pool = all.get(backend.rule);
    pool.backends.push(backend);
    pool.reports ||= backendLevel(backend) !== "" && !backend.duplicate;
  }
  return [...all.values()].sort((a, b) => b.reports - a.reports);
}

function createGroup(pool, manualPage) {
  const summary = h("summary", {}, h("strong"), h("span", { class: "dots", "aria-hidden": "true" }),
    h("small", { title: "Requests or connections per second to these backends" }), h("span", { title: "Available backends" }));
  const group = h("details", {}, summary);
  group.show = table(group, `Backends of ${pool.name}`, backendColumns, (b) => b.address, manualPage);
  group.addEventListener("toggle", () => group.fill?.());
  // Once the user has opened or closed a group, the page no longer does.
  summary.addEventListener("click", () => (group.touched = true));
  return group;
}

/** Draws one collapsible group per pool. A group opens automatically if it reports a backend, or if `expanded` is set. */
export function drawBackends(parent, backends, expanded, manualPage) {
  reconcile(parent, pools(backends), (pool) => pool.name, (pool) => createGroup(pool, manualPage), (group, pool) => {
    const [name, dots, rate, count] = group.firstElementChild.children;
    const [up, total] = [pool.backends.filter((b) => b.state === "up").length, pool.backends.length];
    set(name, pool.name);
    const sum = (field) => pool.backends.reduce((total, b) => total + (b[field] ?? 0), 0);
    set(rate, sum("rate") === 0 && sum("active") > 0 ? `${number(sum("active"))} active` : perSecond(sum("rate")));
    const standby = pool.backends.filter((b) => b.state === "standby").length;
    const level = pool.backends[0].idle ? "quiet" : up === 0 ? "bad" : up + standby < total ? "warn" : "quiet";
    set(count, `${up} of ${total} up${standby ? `, ${standby} standby` : ""}`, undefined, level);
    reconcile(dots, pool.backends.slice(0, MAX_DOTS), (b) => b.address, () => h("i"), (dot, b) => {
      if (dot.className !== b.state) dot.className = b.state;
    });
    if (!group.touched) group.open = pool.reports || expanded;
    // A closed group has no rows, so it costs nothing to update.
    group.fill = () => group.show(group.open ? worstFirst(pool.backends, backendLevel) : [], backendLevel);
    group.fill();
  });
}
