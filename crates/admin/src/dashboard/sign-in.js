// Exchanges the token for a session: an HttpOnly cookie, and the tokens for local storage.

import { setMessage } from "./dom.js";
import { SESSION_PATH, STORAGE_KEY, apiUrl, showDashboard } from "./session.js";

const form = document.querySelector("form");

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const token = new FormData(form).get("token").trim();
  const headers = { Authorization: `Bearer ${token}` };
  const response = await fetch(SESSION_PATH, { method: "POST", headers }).catch(() => null);
  const result = await response?.json().catch(() => null);
  if (response?.ok) {
    localStorage.setItem(STORAGE_KEY, JSON.stringify(result));
    return void showDashboard();
  }
  setMessage(form.querySelector("output"), result?.error ?? "The node is not responding.");
});

// SameSite=Strict withholds the cookie when following a link from another site, so check for an existing session.
fetch(apiUrl("api/v1/status"), { method: "HEAD" }).then((response) => response.ok && showDashboard(), () => {});
// Reload when another window signs in, because the session is shared.
addEventListener("storage", (event) => event.key === STORAGE_KEY && showDashboard());
