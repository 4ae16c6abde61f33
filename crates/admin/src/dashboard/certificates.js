// The columns of the certificate tables: ACME names and TLS files.

import { message, text } from "./dom.js";
import { ago, plural, shortList, until } from "./format.js";

export const isAcme = (c) => c.source === "acme";
export const certificateRows = (state) => [...(state.acme_certificates ?? []), ...(state.certificates ?? [])];

const isPast = (time) => ago(time) !== "0s";
const expired = (c) => c.expires_s !== null && isPast(c.expires_s);
const remaining = (c) => (expired(c) ? `expired ${ago(c.expires_s)} ago` : until(c.expires_s));

export function certificateLevel(c) {
  if (expired(c) || (c.state === "placeholder" && c.error && !c.fallback)) return "bad";
  return c.trouble || c.warning || c.error || c.state === "placeholder" ? "warn" : "";
}

function nextOrder(c) {
  if (c.next_renewal_s !== null && !isPast(c.next_renewal_s)) return `${c.error ? "retry " : ""}in ${until(c.next_renewal_s)}`;
  return c.ordering ? "in progress" : "now";
}

const acmeProblem = (c) => (c.error ? `${plural(c.error.attempts, "failed attempt")}: ${c.error.message}` : (c.warning ?? ""));

/** One line about all on-demand names. */
export function onDemandSummary(status) {
  const states = ["valid", "pending", "renewal_failed", "denied", "expired"].map((state) => `${status[state]} ${state.replace("_", " ")}`);
  const failure = status.ask_error ? ` The latest ask request failed: ${status.ask_error}` : "";
  return `On-demand names: ${states.join(", ")}. Orders in the last hour: ${status.recent_orders} of ${status.max_orders_per_hour}.${failure}`;
}

export const acmeColumns = [
  { name: "ACME name", title: "The name from tls.acme.domains or from a route. Hover over a name to see its CA", cell: text((c) => c.name, (c) => c.location) },
  { name: "Rules", title: "The rules that serve the name", cell: text((c) => shortList(c.rules)) },
  { name: "State", title: "A name is served with a self-signed certificate until the CA issues one",
    cell: text((c) => (c.fallback ? "pending" : c.state === "placeholder" ? "self-signed" : c.state.replaceAll("_", " "))) },
  { name: "Expires in", number: true, title: "Remaining validity", cell: text(remaining, (c) => c.expires) },
  { name: "Renewal", title: "When the next order starts", cell: text(nextOrder, (c) => c.next_renewal) },
  { name: "Problem", wide: true, title: "The latest error from the CA, or a warning about the validity period", cell: message(acmeProblem, (c) => c.error?.at) },
];

export const fileColumns = [
  { name: "Name", title: "The subject or issuer. Hover over a name to see its file", cell: text((c) => c.name, (c) => c.file) },
  { name: "Type", title: "Certificate, CA, revocation list or OCSP response", cell: text((c) => (c.kind === "authority" ? "CA" : c.kind.replaceAll("_", " "))) },
  { name: "Expires in", number: true, title: "Remaining validity", cell: text(remaining, (c) => c.expires) },
  { name: "Nodes", title: "The nodes that use the file", cell: text((c) => (c.nodes.length > 3 ? `${c.nodes.length} nodes` : c.nodes.join(", ")), (c) => c.nodes.join(", ")) },
  { name: "Problem", wide: true, title: "A warning about the file, if there is one", cell: text((c) => c.trouble ?? "") },
];
