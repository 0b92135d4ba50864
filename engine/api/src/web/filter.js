// Builds a search field, selections and page buttons, and keeps their values in the page's URL.

import { button, fill, make } from "./dom.js";

/** `selections` maps parameter names to headings; `pageSize` is the step of the page buttons. */
export function filter(placeholder, selections, pageSize, onChange) {
  const parameters = new URLSearchParams(location.search);
  const offset = () => Number.parseInt(parameters.get("offset"), 10) || 0;

  /** Any change goes back to the first page. */
  function set(name, value) {
    parameters.delete("offset");
    if (value) parameters.set(name, value);
    else parameters.delete(name);
    history.replaceState(null, "", String(parameters) ? `?${parameters}` : location.pathname);
    onChange();
  }

  const search = make("input",
    { type: "search", placeholder, autocomplete: "off", value: parameters.get("search") });
  let typing = null;
  search.addEventListener("input", () => {
    clearTimeout(typing);
    typing = setTimeout(() => set("search", search.value.trim()), 250);
  });
  const form = make("form", { role: "search" }, make("label", { class: "wide" }, "Search", search),
    Object.entries(selections).map(([name, head]) => {
      const select = make("select", { name });
      select.addEventListener("change", () => set(name, select.value));
      return make("label", {}, head, select);
    }));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    set("search", search.value.trim());
  });

  /** Sets the options of a selection; the chosen one always stays among them. */
  function offer(name, values) {
    const chosen = parameters.get(name) || "";
    fill(form.elements[name], [...new Set(["", ...values, chosen])].map((value) =>
      make("option", { value }, value || "any")));
    form.elements[name].value = chosen;
  }

  const status = make("span", { role: "status" });
  const previous = button("‹ Previous", () => set("offset", Math.max(0, offset() - pageSize)));
  const next = button("Next ›", () => set("offset", offset() + pageSize));
  const pager = make("div", { class: "pager" }, previous, next, status);
  pager.show = (text, hasMore) => {
    fill(status, text);
    previous.disabled = offset() === 0;
    next.disabled = !hasMore;
    previous.hidden = next.hidden = previous.disabled && next.disabled;
  };
  pager.show("", false);
  return { form, pager, parameters, offset, set, offer };
}
