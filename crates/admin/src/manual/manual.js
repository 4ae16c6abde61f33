// Optional behavior of the manual. Navigation and search work without scripts.

// The dashboard stores the reader's choice.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";

const sidebar = document.querySelector("nav");
const current = sidebar.querySelector("[aria-current]");
if (current) sidebar.scrollTop = current.offsetTop - sidebar.clientHeight / 3;

addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  document.querySelector("input").focus();
});
