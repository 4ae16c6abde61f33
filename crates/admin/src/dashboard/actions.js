// Operator actions. Each asks for confirmation, and asks again if it would cut off clients.

import { h, set, setMessage } from "./dom.js";
import { list, plural } from "./format.js";
import { SESSION_PATH, apiUrl, grants, showSignIn, tokens } from "./session.js";

let state = { read_only: "not connected" };

/** Stores the latest overview, which the dialogs refer to. */
export const setState = (latest) => (state = latest);

/** The endpoints of the actions that a role may lack although it can change backends. */
const RESTRICTED_PATHS = { ban: "api/v1/bans", unban: "api/v1/bans/lift", reload: "api/v1/reload" };
/** Whether the page can perform `action`, or any change if there is no argument. */
export const allowed = (action) => !state.read_only && grants(RESTRICTED_PATHS[action]);

/** Ends the session, and shows the sign-in page. */
export async function signOut() {
  await fetch(apiUrl(SESSION_PATH), { method: "DELETE" });
  showSignIn();
}

async function post(path, body) {
  const headers = { "Content-Type": "application/json", "X-Tidegate-Change": tokens().change ?? "" };
  const response = await fetch(apiUrl(path), { method: "POST", headers, body: JSON.stringify(body) });
  const result = await response.json().catch(() => ({}));
  if (response.status === 403 && result.error?.includes("sign in again")) await signOut();
  if (result.reload) return waitForReload(result.reload);
  return { ok: response.ok, text: result.done ?? result.error ?? `the node returned status ${response.status}`, confirmation: confirmation(result) };
}

/** If the node requires a second confirmation, returns the warning and the request fields that confirm it. */
function confirmation({ last_of: last, error }) {
  if (last) return { text: `This is the last available backend of ${last.join(", ")}. Without it, clients will be rejected.`, body: { keep_last: false } };
  if (error?.includes('"wide": true')) return { text: "This network covers a large part of the address space.", body: { wide: true } };
  return undefined;
}

/** Polls the status until reload `number` has finished, and returns its result. */
async function waitForReload(number) {
  for (;;) {
    const { config } = await (await fetch(apiUrl("api/v1/status"))).json();
    if (config.reloads >= number) {
      const errors = (config.error ?? "").split("\n").filter(Boolean);
      if (!config.ok) return { ok: false, text: `Reload rejected with ${plural(errors.length, "error")}. The running configuration is unchanged.\n\n${errors.map((error) => `• ${error}`).join("\n")}` };
      return { ok: true, keepOpen: true, text: changes(config).join("\n") };
    }
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
}

/** One line for a changed rule, and one for each of its changed sites. */
function ruleChanges({ rule, change, keys, sites = [], site_count: siteCount = 0 }) {
  const siteLines = sites.map((site) => `Site ${site.site}${site.file ? ` (${site.file})` : ""} ${site.change}`);
  const omitted = siteCount > sites.length ? [`Further sites: ${siteCount - sites.length}`] : [];
  return [`Rule ${rule} ${change}${keys.length ? `: ${keys.join(", ")}` : ""}`, ...siteLines, ...omitted];
}

/** The changes of a reload, one per line. */
function changes(config) {
  // The file watcher may have applied the change before the button was pressed.
  const hasNoChanges = config.unchanged && !config.noticed;
  const rules = hasNoChanges ? [] : config.changed_rules.flatMap(ruleChanges);
  const keys = hasNoChanges || !config.changed_keys.length ? [] : [`Changed: ${config.changed_keys.join(", ")}`];
  const restartNotes = config.waits_for_restart.length ? [`Requires a restart: ${config.waits_for_restart.join(", ")}`] : [];
  const all = [...rules, ...keys, ...(config.warnings ?? []).map((text) => `Warning: ${text}`), ...restartNotes];
  if (hasNoChanges) return ["No changes. The running configuration matches the file.", ...restartNotes];
  return all.length ? all : ["The changed configuration was applied."];
}

/**
 * Opens a confirmation dialog, posts `body` and the form values to `path`, and shows the response. `fields` are `{
 * name, label, value, type }`. If the node requires a second confirmation, the dialog stays open for it.
 */
function confirmAction({ title, text, verb, path, body, fields = [] }) {
  const dialog = document.getElementById("ask");
  const [form] = dialog.children;
  const [output, yes, no] = ["output", ".act", ".cancel"].map((part) => form.querySelector(part));
  no.onclick = () => dialog.close();
  set(form.querySelector("h2"), title);
  set(form.querySelector("p"), text);
  [output.textContent, yes.textContent, yes.disabled, yes.hidden, no.textContent] = ["", verb, false, false, "Cancel"];
  const inputs = fields.map(({ name, label, ...rest }) => h("label", {}, label, h("input", { name, ...rest })));
  form.querySelector(".fields").replaceChildren(...inputs);
  let sent = body;
  // Editing the form discards the second confirmation.
  form.oninput = () => ([sent, yes.textContent, output.textContent] = [body, verb, ""]);
  form.onsubmit = async function submit(event) {
    event.preventDefault();
    yes.disabled = true;
    const filled = Object.fromEntries([...new FormData(form)].filter(([, value]) => value !== ""));
    if ("weight" in filled) filled.weight = Number(filled.weight);
    if ("cut" in filled) filled.cut = true;
    const done = await post(path, { ...sent, ...filled }).catch((error) => ({ ok: false, text: String(error) }));
    // The dialog may have been dismissed and opened again for another action.
    const isCurrent = () => form.onsubmit === submit;
    if (!isCurrent()) return;
    setMessage(output, done.confirmation?.text ?? done.text, undefined, done.ok ? "good" : "");
    if (done.keepOpen) {
      [yes.hidden, no.textContent] = [true, "Close"];
      return no.focus();
    }
    if (done.ok) return void setTimeout(() => isCurrent() && dialog.close(), 1200);
    yes.disabled = false;
    if (done.confirmation) [sent, yes.textContent] = [{ ...sent, ...done.confirmation.body }, `${verb} anyway`];
  };
  dialog.showModal();
}

export const backendName = ({ label, address }) => (label ? `${label} (${address})` : address);

const CUT_FIELD = { name: "cut", label: "Also close open connections", type: "checkbox" };

/** The rules and routes that use the backend under any name. A drain applies to all of them. */
function affectedPools({ address }) {
  const same = (backend) => backend.address === address || backend.name === address;
  const all = [...new Set((state.backends ?? []).filter(same).map((backend) => backend.rule))];
  return all.length > 5 ? `${all.length} rules and routes: ${all.slice(0, 4).join(", ")}, …` : list(all);
}

export const drain = (backend) => confirmAction({
  title: `Drain ${backendName(backend)}?`, verb: "Drain",
  text: `All nodes stop sending new clients to this backend in ${affectedPools(backend)}. Open connections continue, and clients with a sticky cookie stay, by default for up to an hour, unless this is the last backend of a group in a traffic split. To move them now, select “${CUT_FIELD.label}”.`,
  path: "api/v1/backends/drain", body: { backend: backend.address, keep_last: true }, fields: [CUT_FIELD],
});

export const undrain = (backend) => confirmAction({
  title: `Undrain ${backendName(backend)}?`, text: `All nodes resume sending traffic to this backend in ${affectedPools(backend)}.`, verb: "Undrain",
  path: "api/v1/backends/undrain", body: { backend: backend.address },
});

export const setWeight = (backend) => confirmAction({
  title: `Set the weight of ${backend.label ?? backend.name}`, text: `The weight applies to ${backend.rule} on all nodes. A backend with weight 0 receives no new clients, but clients with a sticky cookie stay, unless it is the last backend of a group in a traffic split. To move them now, drain the backend and close its connections.`, verb: "Set",
  path: "api/v1/backends/weight", body: { backend: backend.name, ...(backend.upstream ? { upstream: backend.upstream } : ownerOf(backend.rule)), keep_last: true },
  fields: [{ name: "weight", label: "Weight", type: "number", min: 0, max: 65535, required: true, value: backend.weight }],
});

const CLIENT_FIELD = { name: "client", label: "Address or network", placeholder: "203.0.113.0/24", required: true, autocomplete: "off" };

/** Prompts for the client if none is given. */
export const ban = (client) => confirmAction({
  title: client ? `Ban ${client}?` : "Ban a client", text: "All nodes reject new connections from this client.", verb: "Ban", path: "api/v1/bans", body: { client },
  fields: [...(client ? [] : [CLIENT_FIELD]), { name: "for", label: "Duration (empty for a permanent ban)", value: "10m", size: 6 }, CUT_FIELD],
});

export const unban = (client) => confirmAction({
  title: `Unban ${client}?`, text: "All nodes accept connections from this client again.", verb: "Unban",
  path: "api/v1/bans/lift", body: { client },
});

export const reload = () => confirmAction({
  title: "Reload the configuration?", text: "This node reloads its configuration file. If the file has errors, the running configuration is kept.", verb: "Reload config",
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
  element.hidden = !allowed(label);
  return element;
}
