// The steps of a browser's user. Pages load in a frame, so that this script survives navigations.
const frame = document.body.appendChild(document.createElement("iframe"));

async function logInToTomcat() {
  await visit("/shop/cart");
  const loginUrl = frame.contentWindow.location.href;
  assertIncludes(loginUrl, "/shop/login;jsessionid=");
  assertIncludes(await submit("form", { user: "ann" }), "Your cart");
  // This spelling counts toward the login limit. The requests exceed two windows of that limit.
  const statuses = [];
  while (statuses.length < 10) statuses.push((await fetch(loginUrl)).status);
  assertIncludes(statuses, 429);
  assertIncludes(await visit("/shop/cart"), "Your cart");
}

async function logInToDjango() {
  await visit("/django/admin");
  const page = await submit("#login-form", { username: "ann", password: "test-password" });
  assertIncludes(page, "Site administration");
  const anonymous = await fetch("/django/admin/", { credentials: "omit" });
  assertIncludes(anonymous.url, "/login/");
}

async function editInDjango() {
  const name = "../a;b%2F&_method=DELETE";
  await visit("/django/admin/auth/group/add/");
  assertIncludes(await submit("#group_form", { name }), "was added successfully");
  assertIncludes(await visit(`/django/admin/auth/group/?q=${encodeURIComponent(name)}`), "1 group");
}

async function loadCachedStylesheet() {
  const response = await fetch("/django/static/admin/css/base.css?utm_source=mail");
  assertIncludes(await response.text(), "body {");
  assertIncludes(response.headers.get("cache-status"), "hit");
  assertIncludes(["zstd", "br", "gzip"], response.headers.get("content-encoding"));
}

function visit(url) {
  frame.src = url;
  return nextPageText();
}

function submit(selector, values) {
  const form = frame.contentDocument.querySelector(selector);
  if (!form) throw new Error(`no ${selector} in: ${frame.contentDocument.body.textContent}`);
  for (const [name, value] of Object.entries(values)) form.elements[name].value = value;
  form.submit();
  return nextPageText();
}

async function nextPageText() {
  await new Promise((resolve) => (frame.onload = resolve));
  return frame.contentDocument.body.textContent;
}

function assertIncludes(whole, part) {
  if (!whole.includes(part)) throw new Error(`no ${part} in: ${whole}`);
}
