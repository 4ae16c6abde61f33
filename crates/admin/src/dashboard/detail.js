// The detail view of one rule or route, at `#rule=NAME` or `#rule=NAME&route=NAME`.

import { ownerOf } from "./actions.js";
import { backendColumns, backendLevel, markDuplicates } from "./backends.js";
import { cacheTotals, hitRatioChart } from "./cache.js";
import { chart } from "./chart.js";
import { h, set, table, text, worstFirst } from "./dom.js";
import { seriesName, seriesOf, statusSeries } from "./history.js";
import { limitColumns, limitKey, limitLevel, limitRows } from "./limits.js";
import { hasAction, settingCards, summarize } from "./settings.js";
import { CLASSES, statusColumn } from "./statuses.js";
import { active, detailLink, drawTotals, errorsColumn, nameCell, parentOf, rateColumn, routeLabel, ruleLevel } from "./traffic.js";
import { bits, ms, perSecond } from "./format.js";
import { apiUrl } from "./session.js";

const RETRY_MS = 5000;

const root = document.getElementById("detail");

/** The rule and route that the address selects, or `null` for the overview. */
export function selection() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  return parameters.has("rule") ? { rule: parameters.get("rule"), route: parameters.get("route") } : null;
}

/** A nested route without an action uses the action and the backends of its parent. */
const actionOwner = (route) => (route.parent?.settings && !hasAction(route.settings) ? route.parent : route);

function action(route) {
  if (route.redirect) return `redirect ${route.redirect.status}`;
  if (route.respond) return `respond ${route.respond.status}`;
  return route.groups?.length > 1 ? `split ${route.groups.map((group) => group.weight).join(":")}` : "proxy";
}

const routeColumns = [
  { name: "Route", title: "Routes in the order of the configuration", cell: nameCell },
  { name: "Match", wide: true, title: "The conditions that a request must meet", cell: text((r) => (r.settings ? summarize(r.settings.match) || "any request" : "–")) },
  { name: "Action", title: "How the route handles a request", cell: text((r) => (r.settings ? action(actionOwner(r).settings) : "–")) },
  rateColumn,
  errorsColumn,
  statusColumn,
  { name: "p99", number: true, title: "99th percentile of the request duration", cell: text((r) => ms(r.p99)) },
];

const poolColumn = { name: "Pool", title: "The upstream, rule, route or group that contains the backend", cell: text((b) => b.rule) };
/** The pool takes the space of the vote count, which is also in the tooltip of the details. */
const poolBackendColumns = backendColumns.toSpliced(1, 0, poolColumn).filter((column) => column.name !== "Votes");

/** The charts of a row, each with `read(series)`, which selects its values. */
function createCharts({ protocol, cache }) {
  const noun = { http: "Requests", tcp: "New connections", udp: "New flows" }[protocol];
  const rate = {
    title: noun, about: `${noun} and errors per second on all nodes`, format: perSecond, minTop: 1,
    series: [{ name: "rate", label: "Total" }, { name: "errors", label: "Errors" }], read: (series) => [series.rate, series.errors],
  };
  const statuses = {
    title: "Responses by status class", about: "HTTP responses per second on all nodes", format: perSecond, minTop: 1,
    series: CLASSES.map((name) => ({ name: `status-${name}`, label: name, optional: name !== "2xx" })),
    read: (series) => CLASSES.map((name) => statusSeries(series, name)),
  };
  const latency = {
    title: "Latency (log scale)", about: "Request duration. Points from before the page was opened show the slowest node", format: ms, minTop: 10, logarithmic: true,
    series: [{ name: "p50", label: "p50" }, { name: "p99", label: "p99" }], read: (series) => [series.p50, series.p99],
  };
  return (protocol === "http" ? [rate, statuses, latency, ...(cache ? [hitRatioChart] : [])] : [rate]).map((options) => ({ ...chart(options), read: options.read }));
}

/** A heading and a table that are hidden while there are no rows. */
function titledTable(parent, title, caption, columns, key, manualPage) {
  const box = parent.appendChild(h("div", {}, h("h3", {}, title)));
  const show = table(box, caption, columns, key, manualPage);
  return (rows, level) => {
    box.hidden = rows.length === 0;
    show(rows, level);
  };
}

function createView(row) {
  const body = h("div", { class: "detail-body" });
  const view = { body, totals: h("dl", { class: "totals" }), charts: createCharts(row), cards: h("div", { class: "cards" }), note: h("p", { class: "quiet" }) };
  body.append(view.totals, h("div", { class: "charts" }, ...view.charts.map((one) => one.element)));
  view.routes = titledTable(body, "Routes", "Routes of this rule", routeColumns, (r) => r.route, "docs/routing");
  view.backends = titledTable(body, "Backends", "Backends in use", poolBackendColumns, (b) => `${b.rule}\n${b.address}`, "docs/reference-dashboard");
  view.limits = titledTable(body, "Rate limits", "Rate limits that apply", limitColumns, limitKey, "docs/rate-limiting");
  body.append(h("div", {}, h("h3", {}, "Settings"), view.note, view.cards));
  return view;
}

/** Requests the rule's settings when the view opens and after each reload. Calls `changed` when they arrive. */
async function loadSettings(view, rule, digest, changed) {
  if (view.digest === digest || performance.now() < view.retryAt) return;
  view.digest = digest;
  const result = await fetch(apiUrl(`api/v1/config?${new URLSearchParams({ rule })}`)).then((response) => response.json()).catch(() => ({}));
  if (view.digest !== digest) return;
  if (result.config) {
    view.config = { rule: result.config.rules[0], upstreams: result.config.upstreams ?? [], origins: result.origins };
    view.cardsStale = true;
  } else {
    [view.digest, view.config, view.retryAt] = [undefined, undefined, performance.now() + RETRY_MS];
    view.cards.replaceChildren();
    set(view.note, `The settings could not be loaded: ${result.error ?? "the node did not respond"}.`);
  }
  changed();
}

/** The route rows of a rule with their settings. The overview lists routes in the order of the configuration. */
function routesOf(state, name, config) {
  const rows = state.rules.filter((row) => row.rule === name && row.route !== null);
  const configured = (config?.rule.routes ?? []).flatMap((settings, i) => {
    const path = `rules[0].routes[${i}]`;
    return [{ settings, path }, ...(settings.routes ?? []).map((nested, j) => ({ settings: nested, path: `${path}.routes[${j}]` }))];
  });
  const routes = rows.map((row, index) => ({ ...row, ...(row.route === "" ? { settings: {} } : configured[index]) }));
  const byName = new Map(routes.map((route) => [route.route, route]));
  return routes.map((route) => ({ ...route, parent: route.settings && byName.get(parentOf(route.route)) }));
}

function drawSettings(view, state, routes, route) {
  const { rule, upstreams, origins } = view.config;
  // The overview has no row for the only route of a rule, so the rule's view shows its settings.
  const only = routes.length === 0 && rule.routes?.length === 1 && { settings: rule.routes[0], path: "rules[0].routes[0]" };
  const shown = route?.settings ? route : only;
  const cards = settingCards(rule, shown || null, origins, upstreams);
  view.cards.replaceChildren(...cards);
  set(view.note, `The running configuration of ${state.node}. Configured values are bold, and secrets are hidden.`, "The node that serves this page");
}

function backendsOf(state, row, route) {
  const ofRule = state.backends.filter((backend) => ownerOf(backend.rule).rule === row.rule);
  const ofUpstreams = state.backends.filter((backend) => row.upstreams?.includes(backend.upstream));
  if (!route) return [...ofUpstreams, ...ofRule];
  const pool = route.route === "" ? row.rule : seriesName(actionOwner(route));
  return [...ofUpstreams, ...ofRule.filter((backend) => backend.rule === pool || backend.rule.startsWith(`${pool}#`))];
}

function extraTotals(row) {
  const [isHttp, isRule] = [row.protocol === "http", row.route === null];
  return [
    { label: "Errors", value: perSecond(row.errors), title: errorsColumn.title },
    isHttp && { label: "p50", value: ms(row.p50), title: "Median request duration" },
    isHttp && { label: "p99", value: ms(row.p99), title: "99th percentile of the request duration" },
    // The first total already counts the open connections of other rules.
    row.active !== null && (isHttp || row.limit) && { label: "Active", value: active(row), title: "Open connections (in-flight requests for a route) and their limit" },
    isRule && !isHttp && { label: "In", value: bits(row.up), title: "Data received from clients" },
    isRule && !isHttp && { label: "Out", value: bits(row.down), title: "Data sent to clients" },
    ...(row.cache ? cacheTotals([row]) : []),
    // These two come and go, so they are last.
    isHttp && row.down > 0 && { label: "Response bodies", value: bits(row.down), title: "Data sent to clients, without headers" },
    isHttp && row.up > 0 && { label: "Request bodies", value: bits(row.up), title: "Data received from clients, without headers" },
  ];
}

/** Replaces the content of the view with the heading of `selected`, and moves the focus there. */
function open(selected) {
  const heading = h("h2", { tabindex: "-1", title: "The selected rule or route" });
  const trail = h("p", { class: "trail" }, h("a", { href: "#rules", title: "Back to the overview (Esc)" }, "← Overview"));
  set(heading, selected.route === null ? `Rule ${selected.rule}` : `Route ${routeLabel(selected.route)}`);
  const ancestors = selected.route === null ? [] : new Set([null, parentOf(selected.route)]);
  for (const route of ancestors) {
    const link = h("a", { href: detailLink({ rule: selected.rule, route }), title: route ? "The parent of this route" : "The rule of this route" });
    set(link, route ?? selected.rule);
    trail.append(" / ", link);
  }
  root.replaceChildren(trail, heading);
  heading.focus({ preventScroll: true });
  scrollTo(0, 0);
}

const missing = h("p", {}, "The running configuration has no rule or route with this name.");
/** The link of the open view, and its elements. */
let [openLink, view] = [null, null];

/** Draws the view of `selected`, or closes it if that is `null`. `redraw` requests another frame. */
export function drawDetail(state, selected, redraw) {
  root.hidden = selected === null;
  const link = selected && detailLink(selected);
  if (link !== openLink) {
    [openLink, view] = [link, null];
    if (selected) open(selected);
    else root.replaceChildren();
  }
  if (!selected) return;

  const row = state.rules.find(({ rule, route }) => rule === selected.rule && route === selected.route);
  if (!row || !view || view.protocol !== row.protocol || view.hasCache !== Boolean(row.cache)) {
    view?.body.remove();
    missing.remove();
    view = row ? { ...createView(row), protocol: row.protocol, hasCache: Boolean(row.cache) } : null;
    root.append(view?.body ?? missing);
  }
  if (!row) return;

  loadSettings(view, row.rule, state.nodes.find((node) => node.own)?.config ?? "", redraw);
  const routes = routesOf(state, row.rule, view.config);
  const route = routes.find((one) => one.route === row.route);
  drawTotals(view.totals, [row], extraTotals(row));
  const series = seriesOf(state.history, row);
  for (const { element, update, read } of view.charts) {
    element.hidden = !state.history?.step_ms;
    if (!element.hidden) update(read(series), state.history);
  }
  view.routes(route ? routes.filter((one) => parentOf(one.route) === route.route) : routes, ruleLevel);
  const backends = markDuplicates(backendsOf(state, row, route)).filter((backend) => !backend.duplicate);
  view.backends(worstFirst(backends, backendLevel), backendLevel);
  const applies = (limit) => (route ? [row.rule, seriesName(row), seriesName(route.parent ?? row)].includes(limit.rule) : ownerOf(limit.rule).rule === row.rule);
  view.limits(limitRows(state).filter(applies), limitLevel);
  if (view.cardsStale && view.config) drawSettings(view, state, routes, route);
  view.cardsStale = false;
}
