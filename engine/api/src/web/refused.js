// Shows the series that limits leave out, with links to their metric and their largest target.

import { ask, count, make, pageLink, table } from "./dom.js";

const SHOWN = 10;

/** A section that is hidden while nothing is left out. `only` may name a job and a metric. */
export function refusedSeries(only = {}) {
  const rows = table("Series that a limit leaves out", [
    { head: "Metric", class: "break", show: (row) => row.metric
      ? pageLink("cardinality", { by: "label", job: row.job, metric: row.metric }, row.metric)
      : make("span", { class: "quiet" }, "not named") },
    { head: "Job", class: "break", show: (row) =>
      pageLink("cardinality", { by: "target", job: row.job }, row.job) },
    { head: "Left out", number: true, show: (row) => make("strong", { class: "more" }, count(row.series)) },
    { head: "Targets", number: true, show: (row) =>
      pageLink("target", { target: row.largestKey }, count(row.targets)) },
    { head: "Limit", show: (row) => make("code", {}, row.limit) },
  ]);
  const node = make("div", { hidden: true, id: "refused" },
    make("h2", {}, "Series that a limit leaves out"), rows);
  node.refresh = async () => {
    const view = await ask("/api/v1/cardinality/refused");
    const chosen = view.rows.filter((row) =>
      row.job === (only.job ?? row.job) && row.metric === (only.metric ?? row.metric));
    node.hidden = chosen.length === 0;
    rows.show(chosen.slice(0, SHOWN), (row) => `${row.job}\n${row.metric}\n${row.limit}`, "");
  };
  return node;
}
