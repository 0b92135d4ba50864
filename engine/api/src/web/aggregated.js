// Shows how many series each aggregation rule of the cluster saves.

import { ask, badge, count, fill, make, missing, pageLink, span, table } from "./dom.js";

/** A rule's output waits for running scrapes, whose timeouts are seldom longer than this. */
const LAG_MS_MAX = 60_000;

/** A section that is hidden while there is no rule. */
export function aggregatedSeries() {
  const lines = (list, show) => list.map((text) => make("div", {}, show(text)));
  const rows = table("Aggregation rules", [
    { head: "Rule", class: "break", show: (row) =>
      [row.rule, make("div", { class: "quiet" }, row.endpoint)] },
    { head: "State", show: (row) => row.lagMs > LAG_MS_MAX ? badge(`${span(row.lagMs)} late`, "bad")
      : row.matchesNothing ? badge("matches nothing", "warn") : badge("on time", "good") },
    { head: "Takes", class: "break", show: (row) => row.selectors.length === 0 ? "all series"
      : lines(row.selectors, (match) => pageLink("explain", { match }, match)) },
    { head: "Makes", class: "break", show: (row) =>
      lines(row.names, (name) => make("code", {}, name)) },
    { head: "Inputs", number: true, show: (row) => count(row.inputs) },
    { head: "Results", number: true, show: (row) => count(row.results) },
    { head: "Saves", number: true, show: (row) => count(row.saves).replace("-", "−") },
  ]);
  const notices = make("div");
  const node = make("div", { hidden: true, id: "aggregated" },
    make("h2", {}, "Series that aggregation saves"), notices, rows);
  node.refresh = async () => {
    const view = await ask("/api/v1/cardinality/aggregated");
    node.hidden = view.rows.length === 0;
    fill(notices, node.hidden ? null : missing(view, "these stats"));
    rows.show(view.rows, (row) => `${row.endpoint}\n${row.fingerprint}`, "");
  };
  return node;
}
