// Elements from values. Whatever comes from users, clients or backends is set as text, never as markup.

/** An element: `h("td", { class: "number" }, "12")`. Functions among the properties are listeners. */
export function h(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== undefined && value !== null && value !== false) {
      element.setAttribute(name, value === true ? "" : value);
    }
  }
  element.append(...children.filter((child) => child !== undefined && child !== null));
  return element;
}

/** Characters that are not seen, or turn the direction of what follows: those of `base::text::steers` beyond the control characters. */
const STEERS = /[\u{ad}\u{61c}\u{180e}\u{200b}-\u{200f}\u{2028}-\u{202e}\u{2060}-\u{206f}\u{feff}\u{fff9}-\u{fffb}\u{e0000}-\u{e007f}]/gu;

/** Shows them by their numbers: a name could rewrite the sentence around it, or look like another one. */
const plain = (text) => String(text ?? "").replace(STEERS, (sign) => `\\u${sign.codePointAt(0).toString(16).padStart(4, "0")}`);

/** Words that are read from right to left: figures beside them would change places with them. */
const LETTERS = "[\\u{590}-\\u{8ff}\\u{fb1d}-\\u{fdff}\\u{fe70}-\\u{fefc}\\u{10800}-\\u{10fff}\\u{1e800}-\\u{1efff}]+";
const RIGHT_TO_LEFT = new RegExp(`(${LETTERS}(?: ${LETTERS})*)`, "u");
const write = (element, string) =>
  element.replaceChildren(...string.split(RIGHT_TO_LEFT).map((part, at) => (at % 2 ? h("bdi", {}, part) : part)).filter(Boolean));

/**
 * Sets a text, a title and a class only where they differ: what has not changed is not laid out anew. Where nothing special is to be
 * said, the title is what the element is about (`about`).
 */
export function set(element, text, title, className) {
  const string = plain(text);
  if (element.textContent !== string) write(element, string);
  const told = plain(title) || (element.about ?? "");
  if (title !== undefined && element.title !== told) element.title = told;
  if (className !== undefined && element.className !== className) element.className = className;
}

/**
 * Keeps the children of `parent` equal to `items`, in their order. An element lives as long as its key does, so that focus,
 * open details and selections stay; `make(item)` makes one, and `update(element, item)` fills it in.
 */
export function keep(parent, items, key, make, update) {
  const old = (parent.kept ??= new Map());
  const now = new Map();
  let next = parent.firstElementChild;
  for (const item of items) {
    const name = key(item);
    if (now.has(name)) continue;
    const element = old.get(name) ?? make(item);
    now.set(name, element);
    if (element === next) next = next.nextElementSibling;
    else parent.insertBefore(element, next);
    update(element, item);
  }
  for (const [name, element] of old) if (!now.has(name)) element.remove();
  parent.kept = now;
}

/** So many signs stand in one line of a cell. */
const LONG = 36;
/** More rows nobody reads, and they cost the browser much. */
const MOST_ROWS = 400;

/** The page of the manual that a section names. */
export const manual = (section) => section.querySelector(".help").getAttribute("href");

/**
 * A table in `section` with `columns`: `{ name, title, number, wide, acts, cell(td, row) }`; a wide one takes what room is left, and one
 * that `acts` is gone where nothing can be changed. The title explains the column and each figure in it; the name leads to `page`.
 * Returns what shows rows in it, the first `most` of them.
 */
export function table(section, caption, columns, key, page = manual(section), most = MOST_ROWS) {
  const kind = (column) => (column.number ? "number" : column.wide ? "wide" : column.acts ? "acts" : null);
  // For who points at them: with the keyboard, the section's own link is enough.
  const name = (column) => h("a", { href: page, tabindex: "-1" }, column.name);
  const head = columns.map((column) => h("th", { scope: "col", title: column.title, class: kind(column) }, name(column)));
  const body = h("tbody");
  const shown = h("table", {}, h("caption", {}, caption), h("thead", {}, h("tr", {}, ...head)), body);
  const region = h("div", { class: "scroll", tabindex: "0", role: "region", "aria-label": caption }, shown);
  const rest = h("p", { class: "quiet", hidden: true });
  section.append(region, rest);
  const cell = (column) => Object.assign(h("td", { class: kind(column), title: column.title, "data-name": column.name }), { about: column.title });
  const make = () => h("tr", {}, ...columns.map(cell));
  return (rows, level = () => "") => {
    region.hidden = rows.length === 0;
    rest.hidden = rows.length <= most;
    if (!rest.hidden) set(rest, `${rows.length - most} more rows; use the filter to find them`, `${rows.length} rows in total`);
    keep(body, rows.slice(0, most), key, make, (tr, row) => {
      const own = level(row);
      if (tr.dataset.level !== own) tr.dataset.level = own;
      columns.forEach((column, at) => {
        const td = tr.children[at];
        column.cell(td, row);
        // Where there is little room, what says nothing is left out.
        td.toggleAttribute("data-none", td.textContent === "–" || td.textContent === "0");
        td.toggleAttribute("data-long", td.textContent.length > LONG);
      });
    });
  };
}

/** Sorts `rows` by severity, and otherwise keeps their order. */
export function worstFirst(rows, level) {
  const rank = (row) => ({ bad: 0, warn: 1 })[level(row)] ?? 2;
  return rows.toSorted((a, b) => rank(a) - rank(b));
}

/** A cell with a text of the row. */
export const text = (read, title) => (td, row) => set(td, read(row), title ? title(row) : undefined);
