// Renders the manual's runbooks, which use only a small subset of Markdown.

import { fill, make, prose } from "./dom.js";

export function runbooks(main) {
  const text = main.appendChild(make("div", { class: "manual" }));

  async function refresh() {
    if (text.hasChildNodes()) return;
    const response = await fetch("web/runbooks.md");
    if (!response.ok) throw new Error(`status ${response.status}`);
    fill(text, (await response.text()).trim().split("\n\n").slice(1).map(block));
    document.getElementById(location.hash.slice(1))?.scrollIntoView();
  }
  return { refresh, pause_ms: 30_000 };
}

function block(text) {
  const lines = text.split("\n");
  const [, level, title] = text.match(/^(#+) (.*)/) || [];
  if (title) {
    const id = title.toLowerCase().replaceAll("'", "").replaceAll(" ", "-");
    return make(`h${level.length}`, { id }, title);
  }
  if (text.startsWith("    ")) return make("pre", { class: "scroll" }, text.replace(/^ {4}/gm, ""));
  if (text.startsWith("|")) {
    const row = (line, index) => index !== 1 && make("tr", {},
      line.split("|").slice(1, -1).map((cell) => make(index ? "td" : "th", {}, inline(cell))));
    return make("div", { class: "scroll" }, make("table", {}, lines.map(row)));
  }
  if (!/^(-|1\.) /.test(text)) return make("p", {}, inline(text.replace(/<a .*<\/a>/, "")));
  return make(text.startsWith("-") ? "ul" : "ol", {},
    lines.map((line) => make("li", {}, inline(line.replace(/\S+ /, "")))));
}

/** The rest of the manual is not served, so a link to it only names its page. */
function inline(text) {
  return text.split(/(\*\*.+?\*\*|\[[^[\]]+\]\(.+?\))/).map((part, index) => {
    if (index % 2 === 0) return prose(part);
    const [, words, href] = part.match(/^\[(.*)\]\((.*)\)/) || [];
    if (!href) return make("strong", {}, prose(part.slice(2, -2)));
    return href.startsWith("#") ? make("a", { href }, prose(words))
      : [...prose(words), ` (${href.replace(/\.\.\/|#.*/g, "")})`];
  });
}
