// The tables: what stands in each, what each figure means, and what can be done about a row.

import { h, keep, manual, set, table, text } from "./dom.js";
import { plot } from "./plot.js";
import { ago, bits, moment, ms, natural, number, until } from "./words.js";
import * as acts from "./acts.js";

const MOST_EVENTS = 50;
/** Rules and limits that are shown unasked: what is wrong, then the busiest. */
const [FIRST_RULES, FIRST_LIMITS] = [12, 5];
const section = (id) => document.getElementById(id);

/** What is unwell first, else as the node gave them. */
function worstFirst(rows, level) {
  const rank = { bad: 0, warn: 1 };
  const order = rows.map((row, at) => [rank[level(row)] ?? 2, at, row]);
  return order.sort((a, b) => a[0] - b[0] || a[1] - b[1]).map(([, , row]) => row);
}

/** A button that stands in a cell once, and acts on the row that the cell shows now. */
function button(td, label, about, title, act) {
  let own = td.querySelector(`button[data-act="${label}"]`);
  if (!own) {
    own = h("button", { type: "button", "data-act": label, title, click: () => own.act() }, label);
    td.append(own);
  }
  own.act = act;
  // Who hears the page does not see in which row it stands.
  const name = `${label} ${about}`;
  if (own.getAttribute("aria-label") !== name) own.setAttribute("aria-label", name);
  own.hidden = !acts.allowed();
  return own;
}

const waitsLong = (rule) => rule.longest_wait_s >= 1;

const ruleLevel = (rule) => {
  if (rule.backends_total > 0 && rule.backends_up === 0) return "bad";
  if (rule.errors > 0.05 * rule.rate && rule.errors >= 1) return "bad";
  return rule.backends_up < rule.backends_total || rule.errors > 0 || waitsLong(rule) ? "warn" : "";
};

const rulesTable = table(section("rules"), "Rules and routes, over all nodes", [
  { name: "Rule", title: "A rule with its listeners, and below it its routes", cell: (td, r) => {
    if (!td.firstChild) td.append(h("span"), " ", h("small"));
    td.className = r.route === null ? "rule" : "route";
    set(td.firstChild, r.route === null ? r.rule : r.route || "(own backends)");
    set(td.lastChild, r.listen === r.rule ? "" : r.listen);
  } },
  { name: "Traffic", wide: true, title: "Requests a second in the last five minutes (connections, where the rule reads none); red: errors", cell: (td, r) => {
    const { rate = [], errors = [] } = r.history ?? {};
    plot(td, [{ name: "rate", values: rate }, { name: "errors", values: errors, quiet: true }],
      `${r.route || r.rule}: ${number(r.rate)}/s now, ${number(Math.max(0, ...rate))}/s at most; errors (red) ${number(Math.max(0, ...errors))}/s at most`, r.steps, 1);
  } },
  { name: "Rate", number: true, title: "Requests a second, or new connections of a TCP rule", cell: text((r) => `${number(r.rate)}/s`) },
  { name: "Errors", number: true, title: "Answers of 500 and more, and connections that came to nothing, a second",
    cell: (td, r) => set(td, r.errors > 0 ? `${number(r.errors)}/s` : "0", undefined, r.errors > 0 ? "number bad" : "number") },
  { name: "Latency", wide: true, title: "How long requests took in the last five minutes: half of them (thin), and 99 of 100 (thick)", cell: (td, r) => {
    const { p50 = [], p99 = [] } = r.history ?? {};
    plot(td, [{ name: "p50", values: p50 }, { name: "p99", values: p99 }],
      `${r.route || r.rule}: half of the requests within ${ms(r.p50)} now, 99 of 100 within ${ms(r.p99)}; ${ms(Math.max(0, ...p99))} at most`, r.steps, 10);
  } },
  { name: "p50", number: true, title: "Half of the requests took no longer", cell: text((r) => ms(r.p50)) },
  { name: "p99", number: true, title: "99 of 100 requests took no longer", cell: text((r) => ms(r.p99)) },
  { name: "Open", number: true, title: "Live connections, and the most at once, of a route requests; those that wait for room, and the longest wait", cell: (td, r) => {
    const wait = r.waiting > 0 ? `${number(r.waiting)} wait ${ms(1000 * r.longest_wait_s)}` : "";
    const open = r.active === null ? "" : number(r.active) + (r.limit ? `/${number(r.limit)}` : "");
    set(td, [open, wait].filter(Boolean).join(", "), undefined, waitsLong(r) ? "number warn" : "number");
  } },
  { name: "In", number: true, title: "From clients; of HTTP the bodies of requests", cell: text((r) => (r.route === null ? bits(r.up) : "")) },
  { name: "Out", number: true, title: "To clients; of HTTP the bodies of answers", cell: text((r) => (r.route === null ? bits(r.down) : "")) },
  { name: "Backends", number: true, title: "Backends that can be used, of all",
    cell: text((r) => (r.route !== null ? "" : r.backends_total ? `${r.backends_up}/${r.backends_total}` : "–")) },
], (r) => `${r.rule}\n${r.route}`);

const backendLevel = (backend) => ({ down: "bad", ejected: "bad", drain: "warn" })[backend.state] ?? "";

/** `lb1 up, lb2 down`, the dissenters first. */
function votes(backend) {
  const all = Object.entries(backend.votes ?? {});
  const own = backend.state === "up" ? "up" : "down";
  return all.sort(([one, a], [other, b]) => (a === own) - (b === own) || natural(one, other)).map(([node, vote]) => `${node} ${vote}`).join(", ");
}

const backendColumns = [
  { name: "Backend", title: "Its address, as the name resolves", cell: text((b) => b.address, (b) => (b.name === b.address ? "" : b.name)) },
  { name: "State", title: "What the cluster has decided", cell: (td, b) => {
    set(td, b.state, b.why, `state ${b.state}`);
  } },
  { name: "For", number: true, title: "How long it has been in this state", cell: text((b) => ago(b.since)) },
  { name: "Why", wide: true, title: "The last check in its own words, and the nodes' votes", cell: text((b) => b.why || b.check.replace(/^by /, "checked by "), votes) },
  { name: "Votes", title: "Nodes that see it up, of those that check it", number: true, cell: text((b) => {
    const all = Object.values(b.votes ?? {});
    return all.length ? `${all.filter((vote) => vote === "up").length}/${all.length}` : "–";
  }, votes) },
  { name: "Check", number: true, title: "How long the last good check took", cell: text((b) => ms(b.latency_ms)) },
  { name: "Open", number: true, title: "Live connections or requests of all nodes, and how many one node lets through at once", cell: text((b) => number(b.active) + (b.limit ? `/${number(b.limit)}` : "")) },
  { name: "Weight", number: true, title: "Its share of the traffic", cell: text((b) => b.weight + (b.backup ? ", backup" : "")) },
  { name: "Change", acts: true, title: "On all nodes; each asks first", cell: (td, b) => {
    button(td, "drain", b.address, "No new connections; live ones go on", () => acts.drain(b)).hidden ||= b.state === "drain";
    button(td, "undrain", b.address, "Take it in again", () => acts.undrain(b)).hidden ||= b.state !== "drain";
    button(td, "weight", b.address, "Another share of the traffic", () => acts.weigh(b));
  } },
];

/** Backends by rule: a rule whose backends are all well is one line until somebody opens it. */
function backendGroups(backends, filtered) {
  const groups = new Map();
  for (const backend of backends) {
    if (!groups.has(backend.rule)) groups.set(backend.rule, []);
    groups.get(backend.rule).push(backend);
  }
  const rows = [...groups].map(([rule, all]) => ({ rule, all, unwell: all.filter((b) => backendLevel(b) !== "").length }));
  rows.sort((a, b) => (b.unwell > 0) - (a.unwell > 0));
  const parent = section("backends").querySelector(".groups") ?? section("backends").appendChild(h("div", { class: "groups" }));
  keep(parent, rows, (group) => group.rule, (group) => {
    const summary = h("summary", {}, h("strong"), h("span", { class: "dots", "aria-hidden": "true" }), h("span", { title: "Backends that can be used, of all" }));
    const details = h("details", {}, summary);
    details.show = table(details, `Backends of ${group.rule}`, backendColumns, (b) => b.address, manual(section("backends")));
    details.addEventListener("toggle", () => details.fill?.());
    // Opened once when something is wrong, and not again against the will of who closes it.
    summary.addEventListener("click", () => (details.touched = true));
    return details;
  }, (details, group) => {
    const [name, dots, words] = details.firstElementChild.children;
    const up = group.all.filter((b) => b.state === "up").length;
    set(name, group.rule);
    set(words, `${up} of ${group.all.length} up`, undefined, up === 0 ? "bad" : group.unwell ? "warn" : "quiet");
    keep(dots, group.all.slice(0, 60), (b) => b.address, () => h("i"), (dot, b) => {
      if (dot.className !== b.state) dot.className = b.state;
    });
    if (!details.touched) details.open = group.unwell > 0 || filtered;
    // A closed one keeps no rows: nobody would bring them up to date.
    details.fill = () => details.show(details.open ? worstFirst(group.all, backendLevel) : [], backendLevel);
    details.fill();
  });
}

const limitLevel = (limit) => (limit.refused > 0 ? "warn" : "");

/** What the client asks for that is refused and asks for most; those that are never refused nobody counts one by one. */
function busiest({ clients }) {
  const asked = clients.map((client) => client.asked).filter((asked) => asked !== null);
  if (asked.length) return `${number(Math.max(...asked))}/s`;
  return clients.some((client) => client.refused_10s > 0) ? "–" : "within it";
}

// All clients together may well have more than one of them: the heads say whose each figure is.
const limitsTable = table(section("limits"), "Rate limits, over all nodes", [
  { name: "Rule", title: "The rule or route that has the limit", cell: text((l) => l.rule) },
  { name: "Counts", title: "What takes of the limit", cell: text((l) => l.counts + (l.per_node ? ", each node for itself" : "")) },
  { name: "Each client may", number: true, title: "What one client (identity, header value) is allowed, over the whole cluster", cell: text(
    (l) => `${l.allowed_text}${l.shared ? " with all others" : ""}`,
    (l) => `${l.shared ? "All clients share it" : "Each client has it for itself"}; ${number(l.burst)} at once`) },
  { name: "Busiest asks for", number: true, title: "What the busiest client asks for that is refused now. `within it`: no client asks for more than it may have", cell: text(busiest) },
  { name: "All admitted", number: true, title: "What all clients together were given: many clients, each within the limit, add up to more than one may have", cell: text((l) => `${number(l.admitted)}/s`) },
  { name: "All refused", number: true, title: "What all clients together were refused", cell: text((l) => `${number(l.refused)}/s`) },
  { name: "Who is limited", wide: true, title: "Clients that were refused in the last five minutes, and how often", cell: (td, l) => {
    const list = td.querySelector("ul") ?? td.appendChild(h("ul", { class: "clients" }));
    keep(list, l.clients, (c) => c.client, () => h("li", {}, h("span")), (li, c) => {
      const nodes = Object.entries(c.nodes).map(([node, asked]) => `${number(asked)} at ${node}`);
      set(li.firstElementChild, `${c.client} ${number(c.refused_5m)}×`, nodes.join(", "));
      if (c.by === "address") button(li, "ban", c.client, "Refuse its connections, on every node", () => acts.ban(c.client));
    });
  } },
], (l) => `${l.rule}\n${l.counts}\n${l.allowed}\n${l.burst}`);

const nodeLevel = (node) => {
  if (node.state === "failed" || node.state === "suspect") return "bad";
  if (node.state === "left") return "";
  return node.state !== "alive" || !node.ready || node.drift ? "warn" : "";
};

const nodeState = (node) => (node.state === "alive" && !node.ready ? "not ready" : node.state);

const nodesTable = table(section("nodes"), "Nodes of the cluster", [
  { name: "Node", title: "Its name; the node that shows this page is marked", cell: text((n) => n.name + (n.own ? " (this one)" : ""), (n) => n.address) },
  { name: "State", title: "What the other nodes find: alive, suspect, failed or left; and whether it takes traffic", cell: (td, n) => set(td, nodeState(n), n.why, `state ${n.state}`) },
  { name: "For", number: true, title: "How long it has been in this state", cell: text((n) => ago(n.since)) },
  { name: "Round trip", number: true, title: "From this node and back, as gossip takes it", cell: text((n) => (n.own ? "" : ms(n.round_trip_ms))) },
  { name: "Open", number: true, title: "Live connections", cell: text((n) => number(n.connections)) },
  { name: "Configuration", title: "Nodes with the same digest run the same",
    cell: (td, n) => set(td, `${(n.config ?? "").slice(0, 8)}${n.drift ? " differs" : ""}`, n.config, n.drift ? "warn" : "quiet") },
  { name: "Version", title: "Of the program", cell: text((n) => n.version) },
  { name: "Why", wide: true, title: "Why it takes no traffic, or gives no answer", cell: text((n) => n.why ?? "") },
], (n) => n.address + n.name);

const eventsTable = table(section("events"), "What happened, the latest first", [
  { name: "When", title: "By the clock of the node that saw it, in your time zone", cell: text((e) => moment(e.time), (e) => e.time) },
  { name: "Seen by", title: "Nodes that tell of it", cell: text((e) => (e.seen_by.length > 3 ? `${e.seen_by.length} nodes` : e.seen_by.join(", ")), (e) => e.seen_by.join(", ")) },
  { name: "Kind", title: "As `tidegate events` names it", cell: text((e) => e.kind.replaceAll("_", " ")) },
  { name: "What happened", wide: true, title: "In words", cell: text((e) => e.text) },
], (e) => e.id, undefined, MOST_EVENTS);

const bansTable = table(section("bans"), "Clients that are refused everywhere", [
  { name: "Client", title: "The address or network that is refused", cell: text((b) => b.client) },
  { name: "Ends in", number: true, title: "How long it is still refused", cell: text((b) => (b.expires_s === null ? "until lifted" : until(b.expires_s))) },
  { name: "Ordered at", title: "The node that was told to", cell: text((b) => b.by, (b) => `since ${moment(b.since)}`) },
  { name: "Change", acts: true, title: "On all nodes; asks first", cell: (td, b) => void button(td, "unban", b.client, "Let it connect again", () => acts.unban(b.client)) },
], (b) => b.client);

const ended = (c) => ago(c.expires_s) !== "0s";
const certificateLevel = (c) => (ended(c) ? "bad" : c.trouble ? "warn" : "");

const certificatesTable = table(section("certificates"), "What of TLS ends some day, the next one first", [
  { name: "Name", title: "For whom it is, or who gave it; pointed at, its file", cell: text((c) => c.name, (c) => c.file) },
  { name: "Kind", title: "A certificate, an authority, a revocation list or an OCSP response", cell: text((c) => c.kind.replaceAll("_", " ")) },
  { name: "Ends in", number: true, title: "How long it still holds", cell: text((c) => (ended(c) ? `ended ${ago(c.expires_s)} ago` : until(c.expires_s)), (c) => c.expires) },
  { name: "Nodes", title: "Those that use it", cell: text((c) => c.nodes.join(", ")) },
  { name: "Trouble", wide: true, title: "What is wrong with it, if anything", cell: text((c) => c.trouble ?? "") },
], (c) => `${c.file}\n${c.serial}\n${c.name}`);

/** Those of `rows` that come first by `order`, and a button below the list `id` for the others. */
function firstOf(id, rows, most, all, order) {
  const more = section(id).querySelector(".more") ?? section(id).appendChild(
    h("button", { type: "button", class: "more", title: "What has trouble and the busiest come first", click: () => (more.all = !more.all) }));
  more.hidden = all || rows.length <= most;
  set(more, more.all ? "Show fewer" : `Show all ${rows.length} ${id}`);
  return more.hidden || more.all ? rows : [...rows].sort(order).slice(0, most);
}

/** The rules that come first, each with its routes. */
function firstRules(rows, all) {
  const rank = (row) => ({ bad: 2, warn: 1 })[ruleLevel(row)] ?? 0;
  const rules = rows.filter((row) => row.route === null);
  const first = firstOf("rules", rules, FIRST_RULES, all, (a, b) => rank(b) - rank(a) || b.rate - a.rate);
  return first.length === rules.length ? rows : first.flatMap((rule) => rows.filter((row) => row.rule === rule.rule));
}

const firstLimits = (rows, all) => firstOf("limits", rows, FIRST_LIMITS, all, (a, b) => b.refused - a.refused || b.admitted - a.admitted);

/** The sections by name, each with how much is unwell in it. */
function navigation(counts) {
  const parent = document.querySelector("nav");
  keep(parent, counts.filter((count) => !section(count.id).hidden), (count) => count.id, (count) => h("a", { href: `#${count.id}` }), (a, count) => {
    const title = count.unwell > 0 ? `${count.unwell} of ${count.all} have trouble` : `${count.all}, none has trouble`;
    set(a, `${count.name} ${count.all}${count.unwell > 0 ? ` ⚠${count.unwell}` : ""}`, title, count.unwell > 0 ? "warn" : "quiet");
  });
}

/** Draws everything that `state` has, as far as it matches `words`. */
export function draw(state, words) {
  // `extra`: what the row shows besides its own texts.
  const match = (row, extra) => words.every((word) =>
    [...Object.values(row).flat(), ...extra].some((value) => typeof value === "string" && value.toLowerCase().includes(word)));
  const rows = (name, extra = () => []) => (state[name] ?? []).filter((row) => match(row, extra(row)));
  const show = (name, all, draw) => {
    section(name).hidden = all.length === 0;
    draw(all);
  };
  const histories = state.history?.series ?? {};
  const rules = rows("rules").map((rule) =>
    ({ ...rule, steps: state.history?.length, history: histories[rule.route === null ? rule.rule : `${rule.rule}/${rule.route}`] }));
  const filtered = words.length > 0;
  show("rules", rules, (all) => rulesTable(firstRules(all, filtered), ruleLevel));
  show("backends", rows("backends"), (all) => backendGroups(all, filtered));
  const clients = (limit) => (state.clients ?? []).filter((c) => c.limit === limit.rule && c.counts === limit.counts);
  const limits = rows("limits", (limit) => clients(limit).map((c) => c.client)).map((limit) => ({ ...limit, clients: clients(limit) }));
  show("limits", limits, (all) => limitsTable(worstFirst(firstLimits(all, filtered), limitLevel), limitLevel));
  show("nodes", rows("nodes", (node) => [nodeState(node), node.drift && "differs"]), (all) => nodesTable(worstFirst(all, nodeLevel), nodeLevel));
  show("events", rows("events"), (all) => eventsTable(all));
  show("bans", rows("bans"), (all) => bansTable(all));
  // Who looks for it finds it before there is any.
  section("bans").hidden &&= filtered || !acts.allowed();
  show("certificates", rows("certificates"), (all) => certificatesTable(all, certificateLevel));
  const levels = { rules: ruleLevel, backends: backendLevel, limits: limitLevel, nodes: nodeLevel, certificates: certificateLevel };
  const names = { rules: "Traffic", backends: "Backends", nodes: "Nodes", limits: "Limits", events: "Events", bans: "Bans", certificates: "Certificates" };
  navigation(Object.entries(names).map(([id, name]) => {
    const all = (state[id] ?? []).filter((row) => row.route === undefined || row.route === null);
    return { id, name, all: all.length, unwell: levels[id] ? all.filter((row) => levels[id](row) !== "").length : 0 };
  }));
}
