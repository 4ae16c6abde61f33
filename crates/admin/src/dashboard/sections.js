// The sections of the overview.

import * as actions from "./actions.js";
import { backendLevel, drawBackends, groupColumns, groupLevel, groupRows } from "./backends.js";
import { cacheColumns, cachedRules, cacheTotals } from "./cache.js";
import { acmeColumns, certificateLevel, certificateRows, fileColumns, isAcme, onDemandSummary } from "./certificates.js";
import { h, reconcile, manual, message, set, setMessage, table, text, worstFirst } from "./dom.js";
import { eventColumns, mergeBackendEvents } from "./events.js";
import { seriesOf } from "./history.js";
import { limitColumns, limitKey, limitLevel, limitRows, shedColumns, shedLevel, shedRows } from "./limits.js";
import { drawTotals, errorsCell, isHttp, rateText, ruleColumns, ruleLevel } from "./traffic.js";
import { ago, moment, ms, number, perSecond, until } from "./format.js";

/** The number of rules, limits, shed clients, events and certificates that are shown until the user expands the list. */
const [FIRST_RULES, FIRST_LIMITS, FIRST_SHED, FIRST_EVENTS, FIRST_CERTIFICATES] = [12, 5, 10, 6, 12];
const section = (id) => document.getElementById(id);

const totals = section("rules").appendChild(h("dl", { class: "totals" }));
const rulesTable = table(section("rules"), "Rules and routes on all nodes", ruleColumns, (r) => `${r.rule}\n${r.route}`);
const groupsTable = table(section("groups"), "Groups of upstreams on all nodes", groupColumns, (g) => `${g.service}\n${g.upstream}`);
const cacheSummary = section("cache").appendChild(h("dl", { class: "totals" }));
const cacheTable = table(section("cache"), "HTTP caches on all nodes", cacheColumns, (r) => r.rule);
const backendGroups = section("backends").appendChild(h("div", { class: "groups" }));
const shedTable = table(section("overload"), "Shed clients on all nodes", shedColumns, (c) => `${c.limit}\n${c.by}\n${c.client}`);
const limitsTable = table(section("limits"), "Rate limits on all nodes", limitColumns, limitKey);
const eventsTable = table(section("events"), "Events, latest first", eventColumns, (e) => e.id);

const nodeLevel = (node) => {
  if (node.maintenance) return "";
  if (node.state === "failed" || node.state === "suspect") return "bad";
  if (node.state === "left") return node.missing ? "warn" : "";
  return node.state !== "alive" || !node.ready || node.drift ? "warn" : "";
};

function nodeState(node) {
  if (node.maintenance) return node.state === "alive" ? "maintenance" : `maintenance (${node.state})`;
  return node.state === "alive" && !node.ready ? "not ready" : node.state;
}

const nodeDetails = (node) => [node.floating_ips?.length && `holds ${node.floating_ips.join(", ")}`, node.why].filter(Boolean).join(" · ");

/** The node's revision of the shared configuration, followed by the digest of everything that it runs. */
function configCell(td, node) {
  const shared = node.shared_config;
  const source = shared && (shared.revision === null ? (shared.source === "file" ? "own file" : "no rules") : `revision ${shared.revision}`);
  const notes = shared ? [shared.on_probation && "on probation", !shared.confirmed && "unconfirmed"].filter(Boolean) : [];
  const digest = `${(node.config ?? "").slice(0, 8)}${node.drift ? " differs" : ""}`;
  set(td, [source, ...notes, digest].filter(Boolean).join(" · "), node.config, node.drift || notes.length ? "warn" : "quiet");
}

const nodesTable = table(section("nodes"), "Cluster nodes", [
  { name: "Node", title: "The node name", cell: text((n) => n.name + (n.own ? " (this node)" : ""), (n) => n.address) },
  { name: "State", title: "The membership state (alive, suspect, failed or left), or whether the node is not ready or in maintenance", cell: (td, n) => set(td, nodeState(n), n.why, `state ${n.maintenance ? "drain" : n.state}`) },
  { name: "For", number: true, title: "Time in this state", cell: text((n) => ago(n.since)) },
  { name: "Requests", number: true, title: "HTTP requests per second on this node", applies: (n) => n.hasHttpRules, cell: text((n) => perSecond(n.request_rate)) },
  { name: "TCP and UDP", number: true, title: "New TCP connections and UDP flows per second on this node", applies: (n) => n.hasOtherRules,
    cell: text((n) => rateText({ rate: n.connection_rate, active: n.connections })) },
  { name: "Errors", number: true, title: "5xx responses and failed connections per second on this node", cell: errorsCell },
  { name: "Active", number: true, title: "Open client connections", cell: text((n) => number(n.connections)) },
  { name: "Round trip", number: true, title: "Gossip round-trip time from the node that serves this page", cell: text((n) => (n.own ? "" : ms(n.round_trip_ms))) },
  { name: "Configuration", title: "The revision of the shared configuration, if enabled, and a digest that is equal on nodes with the same settings", cell: configCell },
  { name: "Version", title: "The tidegate version", cell: text((n) => n.version) },
  { name: "Details", wide: true, title: "The node's floating IPs, and why it is not ready or not responding", cell: message(nodeDetails) },
], (n) => n.address + n.name);

const bansTable = table(section("bans"), "Clients banned on all nodes", [
  { name: "Client", title: "The banned address or network", cell: text((b) => b.client) },
  { name: "Expires in", number: true, title: "Remaining duration of the ban", cell: text((b) => (b.expires_s === null ? "never" : until(b.expires_s))) },
  { name: "Issued on", title: "The node that received the command", cell: text((b) => b.by, (b) => `since ${moment(b.since)}`) },
  { name: "Actions", acts: true, title: "Actions apply to all nodes and ask for confirmation",
    cell: (td, b) => void actions.button(td, "unban", b.client, "Remove the ban", () => actions.unban(b.client)) },
], (b) => b.client);

const acmeTable = table(section("certificates"), "ACME certificates, problems first", acmeColumns, (c) => c.name, "docs/tls#automatic-certificates-acme");
const acmeOmitted = section("certificates").appendChild(h("p", { class: "quiet", hidden: true }));
const onDemand = section("certificates").appendChild(h("p", { class: "quiet", hidden: true }));
const filesTable = table(section("certificates"), "TLS files, earliest expiry first", fileColumns, (c) => `${c.file}\n${c.serial}\n${c.name}`);

/** The first `maxRows` rows by `order`. Adds a button below the list `id` that shows the rest. */
function firstOf(id, rows, maxRows, all, order, title = "Rows with problems come first", noun = id) {
  const more = section(id).querySelector(".more") ?? section(id).appendChild(
    h("button", { type: "button", class: "more", title, click: () => (more.all = !more.all) }));
  more.hidden = all || rows.length <= maxRows;
  set(more, more.all ? "Show fewer" : `Show all ${rows.length} ${noun}`);
  return more.hidden || more.all ? rows : [...rows].sort(order).slice(0, maxRows);
}

/** The rules that come first, each with its routes. */
function firstRules(rows, all) {
  const failing = new Set(rows.filter((row) => ruleLevel(row) === "bad").map((row) => row.rule));
  const rank = (row) => (failing.has(row.rule) ? 2 : Number(ruleLevel(row) === "warn"));
  const rules = rows.filter((row) => row.route === null);
  const first = firstOf("rules", rules, FIRST_RULES, all, (a, b) => rank(b) - rank(a) || b.rate - a.rate);
  return first.length === rules.length ? rows : first.flatMap((rule) => rows.filter((row) => row.rule === rule.rule));
}

const isIdleRoute = (row) =>
  row.route !== null && !row.rate && !row.active && !row.waiting && !ruleLevel(row) && !row.series.rate?.some((rate) => rate > 0);

/** Omits the idle routes, unless `all` is set or the user has expanded them. */
function collapseIdleRoutes(rows, all) {
  const [button, used] = [section("idle"), rows.filter((row) => !isIdleRoute(row))];
  const idle = rows.length - used.length;
  button.hidden = all || idle === 0;
  set(button, `Show ${idle} idle ${idle === 1 ? "route" : "routes"}`);
  return all || button.ariaPressed === "true" ? rows : used;
}

const firstLimits = (rows, all) => firstOf("limits", rows, FIRST_LIMITS, all, (a, b) => b.refused - a.refused || b.admitted - a.admitted);

const SECTIONS = [
  { id: "rules", name: "Traffic", level: ruleLevel, rows: (state) => state.rules.filter((row) => row.route === null), key: (rule) => rule.rule },
  { id: "overload", name: "Overload", level: shedLevel, rows: shedRows },
  { id: "cache", name: "Cache", rows: (state) => cachedRules(state.rules) },
  { id: "groups", name: "Groups", level: groupLevel, rows: (state) => groupRows(state.upstreams) },
  // A backend that several rules share counts once.
  { id: "backends", name: "Backends", level: backendLevel, key: (backend) => backend.address },
  { id: "nodes", name: "Nodes", level: nodeLevel },
  { id: "limits", name: "Limits", level: limitLevel },
  { id: "events", name: "Events", rows: (state) => mergeBackendEvents(state.events ?? []) },
  { id: "bans", name: "Bans" },
  { id: "certificates", name: "Certificates", level: certificateLevel, rows: certificateRows },
];

/** Links to the sections, each with its number of rows and problems. */
export function drawNavigation(state) {
  const links = SECTIONS.map(({ id, name, level = () => "", rows = () => state[id] ?? [], key = (row) => row }) => {
    const [all, count] = [rows(state), (some) => new Set(some.map(key)).size];
    return { id, name, total: count(all), problems: count(all.filter((row) => level(row) !== "")) };
  });
  const visible = links.filter(({ id, total }) => !section(id).hidden && (total > 0 || (id === "bans" && actions.allowed("ban"))));
  if (!document.getElementById("tail").hidden) visible.push({ id: "tail", name: "Tail" });
  reconcile(document.querySelector("nav"), visible, (link) => link.id, (link) => h("a", { href: `#${link.id}` }), (a, { name, total, problems }) => {
    if (total === undefined) set(a, name, "Follow requests and connections", "quiet");
    else set(a, `${name} ${total}${problems > 0 ? ` ⚠${problems}` : ""}`, `${total} in total, ${problems} with problems`, problems > 0 ? "warn" : "quiet");
  });
}

/** Draws the rows of `state` that contain all of `words`. */
export function draw(state, words) {
  // `extra` is text that the row displays but does not contain.
  const matches = (row, extra) => words.every((word) =>
    [...Object.values(row).flat(), ...extra].some((value) => typeof value === "string" && value.toLowerCase().includes(word)));
  const filter = (rows = [], extra = () => []) => rows.filter((row) => matches(row, extra(row)));
  const show = (id, rows, draw) => {
    section(id).hidden = rows.length === 0;
    draw(rows);
  };
  const filtered = words.length > 0;
  const withSeries = (row) => ({ ...row, steps: state.history?.length, series: seriesOf(state.history, row) });
  show("rules", filter(state.rules), (rows) => {
    drawTotals(totals, rows.filter((row) => row.route === null));
    rulesTable(collapseIdleRoutes(firstRules(rows, filtered).map(withSeries), filtered), ruleLevel);
  });
  show("overload", filter(shedRows(state)),
    (rows) => shedTable(firstOf("overload", rows, FIRST_SHED, filtered, () => 0, "The most shed clients come first", "clients"), shedLevel));
  show("cache", filter(cachedRules(state.rules)), (rows) => {
    drawTotals(cacheSummary, [], cacheTotals(rows));
    cacheTable(rows.map(withSeries));
  });
  const expanded = filtered || section("expand").ariaPressed === "true";
  show("groups", filter(groupRows(state.upstreams)), (rows) => groupsTable(rows, groupLevel));
  show("backends", filter(state.backends), (rows) => drawBackends(backendGroups, rows, expanded, manual(section("backends"))));
  show("limits", filter(limitRows(state), (limit) => limit.clients.map((client) => client.client)),
    (rows) => limitsTable(worstFirst(firstLimits(rows, filtered), limitLevel), limitLevel));
  const protocols = { hasHttpRules: state.rules.some(isHttp), hasOtherRules: !state.rules.every(isHttp) };
  show("nodes", filter(state.nodes, (node) => [nodeState(node), node.drift && "differs"]),
    (rows) => nodesTable(worstFirst(rows.map((node) => ({ ...node, ...protocols })), nodeLevel), nodeLevel));
  show("events", mergeBackendEvents(filter(state.events)),
    (rows) => eventsTable(firstOf("events", rows, FIRST_EVENTS, filtered, () => 0, "The latest events come first")));
  show("bans", filter(state.bans), (rows) => bansTable(rows));
  // The section has the button that adds the first ban.
  section("bans").hidden &&= filtered || !actions.allowed("ban");
  show("certificates", filter(certificateRows(state), (c) => [c.error?.message]), (rows) => {
    const first = firstOf("certificates", worstFirst(rows, certificateLevel), FIRST_CERTIFICATES, filtered, () => 0);
    acmeTable(first.filter(isAcme), certificateLevel);
    filesTable(first.filter((c) => !isAcme(c)), certificateLevel);
    const omitted = (state.acme?.names ?? 0) - (state.acme_certificates?.length ?? 0);
    acmeOmitted.hidden = omitted <= 0;
    setMessage(acmeOmitted, `${omitted} more ACME names are listed only by \`tidegate certificates\``, "The dashboard receives at most 1,000 names");
    onDemand.hidden = !state.acme?.on_demand;
    if (!onDemand.hidden) set(onDemand, onDemandSummary(state.acme.on_demand), "`tidegate certificates` lists each name");
  });
}
