// Rate limits, and the clients that rate limits and fair queues reject.

import * as actions from "./actions.js";
import { h, reconcile, set, text } from "./dom.js";
import { number, perSecond } from "./format.js";

export const limitLevel = (limit) => (limit.refused > 0 ? "warn" : "");
export const limitKey = (limit) => `${limit.rule}\n${limit.counts}\n${limit.allowed}\n${limit.burst}`;

/** The limits, each with its limited clients. */
export const limitRows = ({ limits = [], clients = [] }) =>
  limits.map((limit) => ({ ...limit, clients: clients.filter((client) => client.limit === limit.rule && client.counts === limit.counts) }));

const isMetered = (limit) => typeof limit.charged === "number";

/** Nodes track the rate of a client only after rejecting it. */
function topClientRate({ clients }) {
  const rates = clients.map((client) => client.asked).filter((rate) => rate !== null);
  if (rates.length) return perSecond(Math.max(...rates));
  return clients.some((client) => client.refused_10s > 0) ? "–" : "within limit";
}

function clientsCell(td, limit) {
  const list = td.querySelector("ul") ?? td.appendChild(h("ul", { class: "clients" }));
  reconcile(list, limit.clients, (c) => c.client, () => h("li", {}, h("span")), (li, c) => {
    const nodes = Object.entries(c.nodes).map(([node, rate]) => `${number(rate)} on ${node}`);
    set(li.firstElementChild, `${c.client} ${number(c.refused_5m)}×`, nodes.join(", "));
    if (c.by === "address") actions.button(li, "ban", c.client, "Reject this client on all nodes", () => actions.ban(c.client));
  });
}

export const limitColumns = [
  { name: "Rule", title: "The rule or route that has the limit", cell: text((l) => l.rule) },
  { name: "Applies to", title: "Whether the limit counts connections, requests or the cost that responses report", cell: text((l) => (isMetered(l) ? "metered tokens" : l.counts) + (l.per_node ? ", per node" : "")) },
  { name: "Limit per client", number: true, title: "The rate allowed for one client address, identity or header value", cell: text(
    (l) => `${l.allowed_text || perSecond(l.allowed)}${l.shared ? ", shared" : ""}`,
    (l) => `${l.shared ? "All clients share this limit" : "Each client has its own limit"}, with a burst of ${number(l.burst)}`) },
  { name: "Top client rate", number: true, title: "The rate of the busiest client that is being rejected", cell: text(topClientRate) },
  { name: "Total admitted", number: true, title: "The sum over all clients, which can exceed the limit per client", cell: text((l) => perSecond(l.admitted) + (isMetered(l) ? `, ${number(l.charged)} tokens/s` : "")) },
  { name: "Total rejected", number: true, title: "The sum over all clients", cell: text((l) => perSecond(l.refused)) },
  { name: "Limited clients", wide: true, title: "Clients rejected in the last 5 minutes, with the number of rejections", cell: clientsCell },
];

/** The clients that fair queues have shed. */
export const shedRows = ({ clients = [] }) => clients.filter((client) => client.counts === "queued requests");
export const shedLevel = (client) => (client.refused_10s > 0 ? "warn" : "");

export const shedColumns = [
  { name: "Client", title: "The value of fair_by, which is the client address by default", cell: text((c) => c.client, (c) => c.by) },
  { name: "Pool", title: "The upstream, rule or route whose backends were full", cell: text((c) => c.limit) },
  { name: "Shed", number: true, title: "503 responses per second, over the last 10 seconds", cell: text((c) => perSecond(c.refused_10s / 10)) },
  { name: "Shed, 5 min", number: true, title: "503 responses in the last 5 minutes", cell: text((c) => number(c.refused_5m)) },
];
