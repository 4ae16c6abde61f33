// The session's tokens. Browsers send the cookie to every port of the host, whereas local storage is private to the origin.

/** The page's directory, which distinguishes nodes behind one proxy. The proxy may hide it from the node. */
const directory = new URL(".", location).pathname;
export const STORAGE_KEY = `session ${directory}`;
/** The session endpoint. It restricts the cookie to the page's directory. */
export const SESSION_PATH = `api/v1/session?path=${encodeURIComponent(directory)}`;

/** The response to the last sign-in. */
export const tokens = () => JSON.parse(localStorage.getItem(STORAGE_KEY)) ?? {};

/** Whether the role of the session's token grants a POST request to `path`. */
export const grants = (path) => !tokens().denied?.includes(`/${path}`);

/** Adds the page token, without which the node ignores the cookie. `EventSource` cannot send it in a header. */
export function apiUrl(path) {
  const [url, token] = [new URL(path, location), tokens().page_token];
  if (token) url.searchParams.set("page_token", token);
  return url.href;
}

function reloadWith(query) {
  history.replaceState(null, "", location.pathname + query + location.hash);
  location.reload();
}

export const showDashboard = () => reloadWith("");
/** A plain reload would return the dashboard again if the cookie is valid but its token is lost. */
export const showSignIn = () => reloadWith("?sign-in");

/** Exchanges the credential in `headers` for a session, and shows the dashboard. Returns an error message if that fails. */
export async function signIn(headers) {
  const response = await fetch(SESSION_PATH, { method: "POST", headers }).catch(() => null);
  const result = await response?.json().catch(() => null);
  if (!response?.ok) return result?.error ?? "The node is not responding.";
  localStorage.setItem(STORAGE_KEY, JSON.stringify(result));
  showDashboard();
}

/** Signs in whenever the URL is a link from `tidegate dashboard`. Browsers do not send the fragment, so it reaches no log. */
export function followSignInLinks(showError) {
  async function follow() {
    const code = /^#sign-in=(\w+)/.exec(location.hash)?.[1];
    if (!code) return;
    history.replaceState(null, "", location.pathname);
    const error = await signIn({ "X-Tidegate-Sign-In": code });
    if (error) showError(error);
  }
  // Opening the link in a window that already shows the page does not load the page again.
  addEventListener("hashchange", follow);
  return follow();
}
