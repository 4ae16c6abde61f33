// The settings of a rule or route, from `GET /api/v1/config`. The node redacts secrets before it sends them.

import { h, set } from "./dom.js";

const MAX_VALUE_LENGTH = 300;

/** Keys that no card lists appear under "Other settings", so new configuration keys need no change here. */
const CARDS = [
  { title: "Match conditions", keys: ["match"], routeOnly: true, none: "Matches every request that no other route matches." },
  { title: "Listener", keys: ["listen", "protocol", "http3", "udp", "proxy_protocol"] },
  { title: "TLS", keys: ["tls", "backend_tls"], extra: backendTls, none: "TLS is not configured." },
  { title: "Limits", keys: ["rate_limit", "connection_limit", "bandwidth_limit", "backend_connection_limit", "backend_queue", "fair_by", "queue_priority", "hold_abandoned_for", "signal_abandoned"], none: "No limits are configured." },
  { title: "Access control", keys: ["access", "auth", "authorization"] },
  { title: "Load balancing", keys: ["upstream", "balance", "hash_balance_factor", "hash_ignore_port", "groups", "sticky", "slow_start", "panic_threshold", "retries", "mirror"] },
  { title: "Health checks", keys: ["health_check", "outlier", "circuit_breaker"] },
  { title: "Cache", keys: ["cache"] },
  { title: "Local response", keys: ["redirect", "respond"] },
];
/** These settings of a rule or parent apply in addition to those of a route. For all other keys, the route's value takes precedence. */
const CUMULATIVE = ["match", "use_limits", "rate_limit", "connection_limit", "bandwidth_limit", "access", "block", "authorization", "request_headers", "response_headers"];
/** The detail view has tables for these keys. */
const SHOWN_ELSEWHERE = ["name", "backends", "routes"];
const ACTIONS = ["backends", "upstream", "groups", "redirect", "respond"];

export const hasAction = (settings) => ACTIONS.some((key) => key in settings);

const isSection = (value) => typeof value === "object" && value !== null && (!Array.isArray(value) || value.some(isSection));

/** An element with untrusted text. */
function label(tag, text, className) {
  const element = h(tag);
  set(element, text.length > MAX_VALUE_LENGTH ? `${text.slice(0, MAX_VALUE_LENGTH)}…` : text, undefined, className);
  return element;
}

/** The scalars below `value` as `[path, text]`, such as `[".queue.size", "200"]`. */
function flatten(value, path = "") {
  if (!isSection(value)) return [[path, [value].flat().join(", ")]];
  return Object.entries(value).flatMap(([key, inner]) => flatten(inner, Array.isArray(value) ? `${path}[${key}]` : `${path}.${key}`));
}

/** A one-line summary of a section, such as the match conditions of a route. */
export const summarize = (section) => flatten(section ?? {}).map(([path, text]) => `${path.slice(1)}: ${text}`).join("; ");

/** `origins` lists neither hidden values nor the entries of header maps, but those never have defaults. */
const isConfigured = (path, text, origins) => Object.hasOwn(origins, path) || text.includes("(hidden ") || /\.(headers|set|add|error_pages)\./.test(path);

/** The `dt` and `dd` elements of one key, with configured values ahead of defaults. Each section of a list gets its own `dd`. */
function entry(key, { values, path, note }, origins) {
  const value = values[key];
  const isList = Array.isArray(value) && isSection(value);
  const definitions = (isList ? value : [value]).map((section, index) => {
    const prefix = `${path}.${key}${isList ? `[${index}]` : ""}`;
    // A group's backends are in the backend tables.
    const leaves = flatten(section).filter(([leaf]) => key !== "groups" || !leaf.startsWith(".backends"));
    const items = leaves.map(([leaf, text]) => ({ name: leaf.slice(1), text, configured: isConfigured(prefix + leaf, text, origins) }));
    items.sort((a, b) => b.configured - a.configured);
    return h("dd", {}, ...items.map(({ name, text, configured }) =>
      h("span", { title: configured ? "Set in the configuration" : "Default value" },
        name ? label("span", `${name}: `, "quiet") : null, label(configured ? "b" : "span", text, configured ? "" : "quiet"))));
  });
  return [h("dt", {}, label("code", key), note && h("small", {}, ` ${note}`)), ...definitions];
}

/** The entries of backends that override `backend_tls`. */
function backendTls({ backends = [], groups = [] }) {
  return [...backends, ...groups.flatMap((group) => group.backends)].filter((backend) => backend?.tls).flatMap(({ address, tls }) =>
    [h("dt", { title: "A backend with its own TLS settings" }, label("code", address)), h("dd", { title: "The backend's TLS settings" }, label("span", summarize(tls)))]);
}

/**
 * The setting cards of `rule`, or of one of its routes. `route` is `null` for the rule itself, and otherwise `{ settings, path, parent }`.
 * `origins` has the paths of all values that are not defaults.
 */
export function settingCards(rule, route, origins, upstreams) {
  const ofRule = { values: rule, path: "rules[0]", note: route && "from the rule" };
  const own = route ? { values: route.settings, path: route.path } : ofRule;
  const ofParent = { values: route?.parent?.settings ?? {}, path: route?.parent?.path, note: "from the parent route" };
  // The settings that define the action. The route for a rule's default backends has none of its own.
  const target = [own.values, ofParent.values].find(hasAction) ?? rule;
  // Backend settings of the rule have no effect on a route that responds locally.
  const isLocal = Boolean(target.redirect ?? target.respond);
  const names = [target, ...(target.groups ?? [])].map((user) => user.upstream);
  const ofUpstreams = upstreams.map((values, index) => ({ values, path: `upstreams[${index}]`, note: `from upstream ${values.name}` }))
    .filter(({ values }) => names.includes(values.name));
  const inherits = (key, source) => route && (CUMULATIVE.includes(key) || ![own, ofParent, ...ofUpstreams].some((other) => other !== source && key in other.values))
    && (!ACTIONS.includes(key) || target === source.values)
    && !(isLocal && /^(backend_|balance|sticky|slow_start|panic_|retries|health_|outlier|circuit_|connect_)/.test(key));
  const listed = [...CARDS.flatMap((card) => card.keys), ...SHOWN_ELSEWHERE];
  const others = { title: "Other settings", keys: Object.keys({ ...own.values, ...ofParent.values, ...rule, ...ofUpstreams[0]?.values }).filter((key) => !listed.includes(key)) };
  return [...CARDS, others].filter((card) => route || !card.routeOnly).flatMap(({ title, keys, none, extra }) => {
    const sources = (key) => [own, ...ofUpstreams, ...[ofParent, ofRule].filter((source) => inherits(key, source))].filter((source) => key in source.values);
    const entries = keys.flatMap((key) => sources(key).flatMap((source) => entry(key, source, origins)));
    if (extra) entries.push(...[target, ...ofUpstreams.map(({ values }) => values)].flatMap(extra));
    if (entries.length === 0 && !none) return [];
    return h("div", { class: "card" }, h("h4", {}, title), entries.length > 0 ? h("dl", {}, ...entries) : h("p", { class: "quiet" }, none));
  });
}
