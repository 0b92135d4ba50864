// Helpers that turn values from the API into page elements. Text is never read as markup.

/** Makes an element: attributes, then children; texts become text nodes, null is left out. */
export function make(tag, attributes = {}, ...children) {
  const node = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value === true) node.setAttribute(name, "");
    else if (value !== false && value != null) node.setAttribute(name, String(value));
  }
  node.append(...children.flat(2).filter(isShown).map(asNode));
  return node;
}

function isShown(child) {
  return child != null && child !== "" && child !== false;
}

function asNode(child) {
  return child instanceof Node ? child : document.createTextNode(String(child));
}

/** Sets the children of a node, and leaves it alone if they are the same as before. */
export function fill(node, ...children) {
  const fresh = children.flat(2).filter(isShown).map(asNode);
  const same = node.childNodes.length === fresh.length
    && fresh.every((child, index) => child.isEqualNode(node.childNodes[index]));
  if (!same) node.replaceChildren(...fresh);
}

/**
 * A table whose `show` replaces its rows; rows that stay keep their elements. `name` is for screen
 * readers. A column with `sort` gets a button that calls `onSort`.
 */
export function table(name, columns, onSort) {
  const heads = columns.map((column) => make("th", { scope: "col", class: classOf(column) },
    column.sort ? button(column.head, () => onSort(column.sort)) : column.head));
  const body = make("tbody");
  const node = make("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": name },
    make("table", {}, make("thead", {}, make("tr", {}, heads)), body));
  let rows = new Map();
  node.show = (items, keyOf, none) => {
    rows = new Map(items.map((item) => {
      const row = rows.get(keyOf(item)) || make("tr", {}, columns.map((column, index) =>
        index === 0 ? make("th", { scope: "row", class: classOf(column) })
          : make("td", { class: classOf(column), "data-head": column.head })));
      columns.forEach((column, index) => fill(row.cells[index],
        column.class === "error" ? prose(column.show(item)) : column.show(item)));
      return [keyOf(item), row];
    }));
    arrange(body, rows.size > 0 ? [...rows.values()]
      : [make("tr", {}, make("td", { colspan: columns.length, class: "quiet" }, none))]);
  };
  node.markSorted = (sort) => columns.forEach((column, index) => {
    heads[index].ariaSort = sort === column.sort ? "ascending"
      : sort === `-${column.sort}` ? "descending" : null;
  });
  return node;
}

/** Makes exactly these elements the children, and keeps focus and selection if they already are. */
export function arrange(node, children) {
  const same = node.childNodes.length === children.length
    && children.every((child, index) => child === node.childNodes[index]);
  if (!same) node.replaceChildren(...children);
}

export function button(text, onClick) {
  const node = make("button", { type: "button" }, text);
  node.addEventListener("click", onClick);
  return node;
}

/** A link to one of our pages. */
export function pageLink(page, parameters, text) {
  return make("a", { href: `${page}?${new URLSearchParams(parameters)}` }, text);
}

function classOf(column) {
  return column.number ? "number" : column.class || null;
}

/** A row of cards, each with a heading and a value. */
export function cards() {
  const node = make("dl", { class: "cards" });
  node.show = (list) => fill(node, list.map(([head, value, note]) => make("div", { class: "card" },
    make("dt", {}, head), make("dd", {}, value, note ? make("small", {}, note) : null))));
  return node;
}

export function badge(text, tone) {
  return make("span", { class: tone ? `badge ${tone}` : "badge" }, text);
}

export function notice(text, isBad) {
  return make("p", { class: isBad ? "notice bad" : "notice", role: isBad ? "alert" : null },
    prose(text));
}

/** A message in which text between backticks is shown as code. Elements stay as they are. */
export function prose(text) {
  return typeof text !== "string" ? text : text.split(/`([^`\n]+)`/)
    .map((part, index) => index % 2 === 1 ? make("code", {}, part) : part);
}

/** One notice for each node that did not contribute to a response. */
export function missing(view, what) {
  return view.missing.map(({ node, reason }) =>
    notice(`Node ${node} is missing from ${what}: ${reason}.`, true));
}

/** A link if the address is an http or https URL, and otherwise plain text. */
export function link(address, text = address) {
  return /^https?:\/\/[^\s]+$/.test(address)
    ? make("a", { href: address, rel: "noreferrer noopener" }, text) : text;
}

export function labels(map) {
  return Object.entries(map).map(([name, value]) =>
    make("span", { class: "label" }, `${name}="${value}"`));
}

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });

export function count(number) {
  return number == null ? "–" : whole.format(number);
}

export function compact(number) {
  return number == null ? "–" : number < 10_000 ? whole.format(number) : short.format(number);
}

/** A number with its noun, such as `1 shard` or `2 shards`. */
export function counted(number, noun) {
  return `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
}

export function size(bytes) {
  if (bytes == null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return power === 0 ? `${bytes} B` : `${(bytes / 1024 ** power).toFixed(1)} ${"KMGT"[power - 1]}iB`;
}

export function percent(share) {
  return `${(share * 100).toFixed(1)} %`;
}

/** A span of time in its two largest units. */
export function span(ms) {
  const sign = ms < 0 ? "−" : "";
  let rest = Math.abs(Math.round(ms));
  if (rest < 1000) return `${sign}${rest} ms`;
  if (rest < 10_000) return `${sign}${(rest / 1000).toFixed(1)} s`;
  rest = Math.round(rest / 1000);
  for (const [size, unit, below, lower] of
    [[86400, "d", 3600, "h"], [3600, "h", 60, "min"], [60, "min", 1, "s"]]) {
    if (rest >= size) {
      const second = Math.floor((rest % size) / below);
      return `${sign}${Math.floor(rest / size)} ${unit}${second ? ` ${second} ${lower}` : ""}`;
    }
  }
  return `${sign}${rest} s`;
}

/** Formats a time relative to the node's `now`, as `… ago` or `in …`. */
export function ago(ms, now) {
  if (ms == null) return "–";
  const age = now - ms;
  return age < -500 ? `in ${span(-age)}` : `${span(Math.max(0, age))} ago`;
}

/** Sends a request to the API. A thrown error carries the response's message and status. */
export async function ask(path, method = "GET", body = null) {
  const headers = { Accept: "application/json" };
  const token = sessionStorage.getItem("token");
  if (token && path.startsWith("/agent/")) headers.Authorization = `Bearer ${token}`;
  // Relative, as the pages may be served under a prefix.
  const response = await fetch(`.${path}`, { headers, method, body });
  const text = await response.text();
  let envelope = null;
  try { envelope = JSON.parse(text); } catch { /* Not every error is JSON. */ }
  if (!response.ok || envelope?.status !== "success") {
    const words = envelope?.error || envelope?.data?.error || text.trim();
    throw Object.assign(new Error(words || `status ${response.status}`),
      { status: response.status });
  }
  return envelope.data;
}
