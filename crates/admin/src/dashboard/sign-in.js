// Exchanges the token for a session: an HttpOnly cookie, and the tokens for local storage.

import { setMessage } from "./dom.js";
import { STORAGE_KEY, apiUrl, followSignInLinks, showDashboard, signIn } from "./session.js";

const form = document.querySelector("form");
const showError = (error) => setMessage(form.querySelector("output"), error);

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const token = new FormData(form).get("token").trim();
  const error = await signIn({ Authorization: `Bearer ${token}` });
  if (error) showError(error);
});

// SameSite=Strict withholds the cookie when following a link from another site, so check for an existing session.
followSignInLinks(showError)
  .then(() => fetch(apiUrl("api/v1/status"), { method: "HEAD" }))
  .then((response) => response.ok && showDashboard(), () => {});
// Reload when another window signs in, because the session is shared.
addEventListener("storage", (event) => event.key === STORAGE_KEY && showDashboard());
