// The event list. Nodes log a backend event for every pool that has the backend, and the page shows it once.

import { message, text } from "./dom.js";
import { moment, shortList } from "./format.js";

/** Pools check a backend independently, so their events for one failure can be several check intervals apart. */
const SAME_INCIDENT_MS = 30_000;

/** The page keeps this many changes, and as many other events, so that frequent events cannot displace the changes. */
export const MAX_EVENTS = 200;

export const eventColumns = [
  { name: "Time", title: "The reporting node's clock, in your time zone", cell: text((e) => moment(e.time), (e) => e.time) },
  { name: "Reported by", title: "The nodes that reported the event",
    cell: text((e) => (e.seen_by.length > 3 ? `${e.seen_by.length} nodes` : e.seen_by.join(", ")), (e) => e.seen_by.join(", ")) },
  { name: "Type", title: "The event type, as in `tidegate events`", cell: text((e) => e.kind.replaceAll("_", " ")) },
  { name: "Author", title: "The name of the token that made the change, or the client's address for the node's admin token",
    cell: text((e) => e.token ?? e.address ?? "", (e) => e.address ?? "") },
  { name: "Message", wide: true, title: "Description of the event",
    cell: message((e) => (e.otherPools?.length ? `${e.text}; also in ${shortList(e.otherPools)}` : e.text)) },
];

/** Adds `event` to a list that has the latest event first. The node sends an event again when another node reports it. */
export function withEvent(events, event) {
  // The filter searches the top-level fields, and the author's column replaces the end of the text.
  const row = event.author ? { ...event, ...event.author, text: event.text.replace(/ \(requested by [^(]*\)$/, "") } : event;
  const counts = [0, 0];
  return [row, ...events.filter((old) => old.id !== event.id)].filter((e) => ++counts[e.is_change ? 1 : 0] <= MAX_EVENTS);
}

/** Merges events of the same type for one backend in different pools. Both lists have the latest event first. */
export function mergeBackendEvents(events) {
  const [rows, latest] = [[], new Map()];
  for (const event of events.toReversed()) {
    // The subject of a backend event is `pool/address`.
    const [, pool, address] = (event.kind.startsWith("backend_") && !event.is_change && /^(.+)\/([^/]+:\d+)$/.exec(event.subject)) || [];
    const first = latest.get(address);
    const repeats = first?.kind === event.kind && first.pool !== pool && !first.otherPools.includes(pool);
    if (repeats && Date.parse(event.time) - Date.parse(first.time) <= SAME_INCIDENT_MS) {
      first.otherPools.push(pool);
      first.seen_by = [...new Set([...first.seen_by, ...event.seen_by])];
    } else {
      rows.push(address ? { ...event, pool, otherPools: [] } : event);
      if (address) latest.set(address, rows.at(-1));
    }
  }
  return rows.reverse();
}
