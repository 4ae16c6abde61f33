// Shows the token once. The node answers with a cookie that scripts cannot read and that only reads, and with what lets this page
// change things.

const form = document.querySelector("form");

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const token = new FormData(form).get("token").trim();
  const headers = { Authorization: `Bearer ${token}` };
  const answer = await fetch("api/v1/session", { method: "POST", headers }).catch(() => null);
  const said = await answer?.json().catch(() => null);
  if (answer?.ok) {
    localStorage.setItem("change", said.change ?? "");
    return void location.reload();
  }
  form.querySelector("output").textContent = said?.error ?? "The node is not responding.";
});

// Who comes by a link of another site is signed in, though the browser has not said so.
fetch("api/v1/status", { method: "HEAD" }).then((answer) => answer.ok && location.reload(), () => {});
// Another window has signed in, for all of this browser.
addEventListener("storage", (event) => event.key === "change" && location.reload());
