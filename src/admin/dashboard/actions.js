// Operator actions. Each asks for confirmation, and asks again if it would cut off clients.

import { h, set } from "./dom.js";
import { list, plural } from "./format.js";

let state = { read_only: "not connected" };

/** Takes over what the node says, to which acts are fitted. */
export const about = (said) => (state = said);
export const allowed = () => !state.read_only;

async function post(path, body) {
  const headers = { "Content-Type": "application/json", "X-Tidegate-Change": localStorage.getItem("change") ?? "" };
  const answer = await fetch(path, { method: "POST", headers, body: JSON.stringify(body) });
  const said = await answer.json().catch(() => ({}));
  if (answer.status === 403 && said.error?.includes("sign in again")) {
    await fetch("api/v1/session", { method: "DELETE" });
    location.reload();
  }
  if (said.reload) return reloaded(said.reload);
  return { ok: answer.ok, text: said.done ?? said.error ?? `the node returned status ${answer.status}`, doubt: doubt(said) };
}

/** Why the node wants to hear once more that it is meant, and by which words it hears that. */
function doubt({ last_of: last, error }) {
  if (last) return { text: `This is the last available backend of ${last.join(", ")}. Without it, clients will be rejected.`, body: { keep_last: false } };
  if (error?.includes('"wide": true')) return { text: "This network covers a large part of the address space.", body: { wide: true } };
  return undefined;
}

/** A reload is over when the node has counted it: then the status says what became of it. */
async function reloaded(number) {
  for (;;) {
    const { config } = await (await fetch("api/v1/status")).json();
    if (config.reloads >= number) {
      const faults = (config.error ?? "").split("\n").filter(Boolean);
      if (!config.ok) return { ok: false, text: `Reload rejected with ${plural(faults.length, "error")}. The running configuration is unchanged.\n\n${faults.map((fault) => `• ${fault}`).join("\n")}` };
      return { ok: true, stays: true, text: changes(config).join("\n") };
    }
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
}

/** What a reload did, a line each. */
function changes(config) {
  // A node sees a changed file by itself, and may have been quicker than the button.
  const known = config.unchanged && !config.noticed;
  const rules = known ? [] : config.changed_rules.map(({ rule, change, keys }) => `Rule ${rule} ${change}${keys.length ? `: ${keys.join(", ")}` : ""}`);
  const keys = known || !config.changed_keys.length ? [] : [`Changed: ${config.changed_keys.join(", ")}`];
  const waits = config.waits_for_restart.length ? [`Requires a restart: ${config.waits_for_restart.join(", ")}`] : [];
  const all = [...rules, ...keys, ...waits];
  if (known) return ["No changes. The running configuration matches the file.", ...waits];
  return all.length ? all : ["The changed configuration was applied."];
}

/**
 * Asks, sends `body` with what was filled in to `path`, and shows what the node said. `fields`: `{ name, label, value, type }`.
 * What the node doubts is asked a second time.
 */
function ask({ title, text, verb, path, body, fields = [] }) {
  const dialog = document.getElementById("ask");
  const [form] = dialog.children;
  const [said, yes, no] = ["output", ".act", ".cancel"].map((part) => form.querySelector(part));
  no.onclick = () => dialog.close();
  set(form.querySelector("h2"), title);
  set(form.querySelector("p"), text);
  [said.textContent, yes.textContent, yes.disabled, yes.hidden, no.textContent] = ["", verb, false, false, "Cancel"];
  const inputs = fields.map(({ name, label, ...rest }) => h("label", {}, label, h("input", { name, ...rest })));
  form.querySelector(".fields").replaceChildren(...inputs);
  let sent = body;
  // Who was asked about one thing and now writes another is asked again.
  form.oninput = () => ([sent, yes.textContent, said.textContent] = [body, verb, ""]);
  form.onsubmit = async (event) => {
    event.preventDefault();
    yes.disabled = true;
    const filled = Object.fromEntries([...new FormData(form)].filter(([, value]) => value !== ""));
    if ("weight" in filled) filled.weight = Number(filled.weight);
    if ("cut" in filled) filled.cut = true;
    const done = await post(path, { ...sent, ...filled }).catch((error) => ({ ok: false, text: String(error) }));
    set(said, done.doubt?.text ?? done.text, undefined, done.ok ? "good" : "");
    if (done.stays) {
      [yes.hidden, no.textContent] = [true, "Close"];
      return no.focus();
    }
    if (done.ok) return void setTimeout(() => dialog.close(), 1200);
    yes.disabled = false;
    if (done.doubt) [sent, yes.textContent] = [{ ...sent, ...done.doubt.body }, `${verb} anyway`];
  };
  dialog.showModal();
}

const CUT = { name: "cut", label: "Also close open connections", type: "checkbox" };

/** The rules and routes that send to it, by whichever name: a drain is for all of them. */
function places({ address }) {
  const same = (backend) => backend.address === address || backend.name === address;
  const all = [...new Set((state.backends ?? []).filter(same).map((backend) => backend.rule))];
  return all.length > 5 ? `${all.length} rules and routes: ${all.slice(0, 4).join(", ")}, …` : list(all);
}

export const drain = (backend) => ask({
  title: `Drain ${backend.address}?`, verb: "Drain",
  text: `All nodes stop sending new connections and requests to this backend in ${places(backend)}. Open connections continue.`,
  path: "api/v1/backends/drain", body: { backend: backend.address, keep_last: true }, fields: [CUT],
});

export const undrain = (backend) => ask({
  title: `Undrain ${backend.address}?`, text: `All nodes resume sending traffic to this backend in ${places(backend)}.`, verb: "Undrain",
  path: "api/v1/backends/undrain", body: { backend: backend.address },
});

export const weigh = (backend) => ask({
  title: `Set the weight of ${backend.name}`, text: `The weight applies to ${backend.rule} on all nodes. A backend with weight 0 receives no traffic.`, verb: "Set",
  path: "api/v1/backends/weight", body: { backend: backend.name, ...ownerOf(backend.rule), keep_last: true },
  fields: [{ name: "weight", label: "Weight", type: "number", min: 0, max: 65535, required: true, value: backend.weight }],
});

const WHO = { name: "client", label: "Address or network", placeholder: "203.0.113.0/24", required: true, autocomplete: "off" };

/** Without a `client` it is asked for. */
export const ban = (client) => ask({
  title: client ? `Ban ${client}?` : "Ban a client", text: "All nodes reject new connections from this client.", verb: "Ban", path: "api/v1/bans", body: { client },
  fields: [...(client ? [] : [WHO]), { name: "for", label: "Duration (empty for a permanent ban)", value: "10m", size: 6 }, CUT],
});

export const unban = (client) => ask({
  title: `Unban ${client}?`, text: "All nodes accept connections from this client again.", verb: "Unban",
  path: "api/v1/bans/lift", body: { client },
});

export const reload = () => ask({
  title: "Reload the configuration?", text: "This node reloads its configuration file. If the file has errors, the running configuration is kept.", verb: "Reload",
  path: "api/v1/reload", body: {},
});

/** The rule and route of a pool: `web/api` is the route `api` of `web`, unless a rule has that name. */
export function ownerOf(pool) {
  const rules = (state.rules ?? []).filter((row) => row.route === null).map((row) => row.rule);
  if (rules.includes(pool)) return { rule: pool, route: "" };
  const owner = rules.filter((name) => pool.startsWith(`${name}/`)).sort((a, b) => b.length - a.length)[0];
  return owner === undefined ? { rule: pool } : { rule: owner, route: pool.slice(owner.length + 1) };
}

/** Creates the button `label` in `cell` once, and binds it to the row that the cell shows now. */
export function button(cell, label, subject, title, action) {
  let element = cell.querySelector(`button[data-act="${label}"]`);
  if (!element) {
    element = h("button", { type: "button", "data-act": label, title, click: () => element.action() }, label);
    cell.append(element);
  }
  element.action = action;
  // Screen readers announce a button without its row.
  const name = `${label} ${subject}`;
  if (element.getAttribute("aria-label") !== name) element.setAttribute("aria-label", name);
  element.hidden = !allowed();
  return element;
}
