// Shows where each stored configuration runs, at which revision, and its errors.

import { ago, ask, badge, cards, count, fill, make, notice, pageLink, span, table } from "./dom.js";

const LIMIT = 100;

export function configs(main, refreshNow) {
  let now = 0;
  // The last configuration name on each earlier page, for paging back.
  let pages = [];
  let next = null;
  const notices = make("div");
  const stats = cards();
  const search = make("input", { type: "search", autocomplete: "off",
    placeholder: "part of a name or of an owner" });
  search.value = new URLSearchParams(location.search).get("search") || "";
  const form = make("form", { role: "search" }, make("label", { class: "wide" }, "Search", search));
  const shown = make("span", { role: "status" });
  const back = make("button", { type: "button" }, "‹ Previous");
  const on = make("button", { type: "button" }, "Next ›");
  const login = tokenForm(refreshNow);
  const list = table("Stored configurations", [
    { head: "Name", show: (item) => item.name },
    { head: "Status", show: state },
    { head: "Targets", class: "nowrap", show: (item) => item.status?.targets > 0
      ? pageLink("targets", { config: item.name },
        `${count(item.status.up)} of ${count(item.status.targets)} up`) : "none" },
    { head: "Lag", number: true, show: (item) => item.status ? span(item.status.lag_ms) : "–" },
    { head: "Owners", show: owners },
    { head: "Applied", show: applied },
    { head: "Changed", show: (item) => [ago(item.changed_ms || null, now),
      make("div", { class: "quiet" }, `revision ${item.revision} by ${item.changed_by || "unknown"}`,
        item.managed_by && `, managed by ${item.managed_by}`)] },
    { head: "Error", class: "error", show: (item) =>
      [...(item.status?.refusals || []), item.status?.receiver_error, item.status?.last_error]
        .filter(Boolean).join("; ") },
  ]);
  const content = make("div", { hidden: true }, stats, form,
    make("div", { class: "pager" }, back, on, shown), list);
  main.append(login, notices, content);

  function state(item) {
    if (!item.status) return badge("not taken over yet");
    if (item.status.refusals.length > 0) {
      return badge(item.status.is_running ? "refused by some" : "refused", "bad");
    }
    return [item.status.receiver_error ? badge("sending fails", "bad")
      : badge("running", item.status.down > 0 ? "warn" : "good"),
      make("div", { class: "quiet" }, `started ${ago(item.status.since_ms, now)}`)];
  }

  function owners(item) {
    const nodes = Object.entries(item.status?.owners || {});
    return nodes.map(([node, targets]) => `${node}: ${count(targets)}`).join(", ") || "–";
  }

  /** Nodes that have this revision are counted, others are named. */
  function applied(item) {
    const nodes = Object.entries(item.status?.applied || {});
    const behind = nodes.filter(([, has]) => has.revision !== item.revision);
    const text = `${nodes.length - behind.length} of ${nodes.length} nodes`;
    return [text, ...behind.map(([node, has]) => make("small", { class: "quiet" },
      make("br"), `${node}: ${has.revision ?? "none"}${has.error ? `, ${has.error}` : ""}`))];
  }

  function changed() {
    pages = [];
    refreshNow();
  }
  let typing = null;
  search.addEventListener("input", () => {
    clearTimeout(typing);
    typing = setTimeout(changed, 250);
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    changed();
  });
  back.addEventListener("click", () => {
    pages.pop();
    refreshNow();
  });
  on.addEventListener("click", () => {
    if (next == null) return;
    pages.push(next);
    refreshNow();
  });

  async function refresh() {
    const wanted = new URLSearchParams({ status: true, stale: true, limit: LIMIT });
    const text = search.value.trim();
    history.replaceState(null, "", text ? `?${new URLSearchParams({ search: text })}`
      : location.pathname);
    if (text) wanted.set("search", text);
    if (pages.length > 0) wanted.set("after", pages.at(-1));
    let view = null;
    try {
      view = await ask(`/agent/api/v1/configs?${wanted}`);
    } catch (error) {
      login.hidden = error.status !== 401;
      if (error.status !== 404) throw error;
      fill(notices, notice("The scraping service is off: there is no scraping_service block in "
        + "the configuration file, or it is not enabled."));
      return undefined;
    }
    login.hidden = true;
    content.hidden = false;
    now = Date.now();
    next = view.next ?? null;
    const items = view.items;
    const refused = items.filter((item) => item.status?.refusals.length > 0).length;
    stats.show([
      ["Configurations", count(view.total), text ? "that fit" : "in the store"],
      ["Refused", count(refused), "on this page"],
      ["Targets", count(items.reduce((sum, item) => sum + (item.status?.targets || 0), 0)),
        "on this page"],
      ["Revision", count(view.revision), "of the store"],
    ]);
    fill(notices, view.store_error
      ? notice(`The store does not respond: ${view.store_error}. This is its last known state; `
        + "running configurations are not affected.", true) : null);
    const first = items.length > 0 ? `${items[0].name} – ${items.at(-1).name}` : "none";
    fill(shown, pages.length > 0 || next != null ? first : null);
    back.disabled = pages.length === 0;
    on.disabled = next == null;
    back.hidden = on.hidden = back.disabled && on.disabled;
    list.show(items, (item) => item.name, "No configuration fits.");
    return undefined;
  }
  return { refresh, pause_ms: 2000 };
}

/** Asks for a token where the API wants one; it is kept until the browser's window is closed. */
function tokenForm(refreshNow) {
  const input = make("input", { type: "password", autocomplete: "off" });
  const form = make("form", { hidden: true },
    make("label", { class: "wide" }, "Token of the API of configurations", input),
    make("button", {}, "Use"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    sessionStorage.setItem("token", input.value.trim());
    refreshNow();
  });
  return form;
}
