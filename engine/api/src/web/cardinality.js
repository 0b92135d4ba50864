// Shows the series counts of the cluster, with links that drill down from a job to a metric, a label and its
// values.

import { aggregatedSeries } from "./aggregated.js";
import {
  ask, button, cards, count, fill, make, missing, notice, pageLink, table,
} from "./dom.js";
import { refusedSeries } from "./refused.js";

const NAMES = {
  job: ["Job", "Jobs"], target: ["Target", "Targets"], metric: ["Metric", "Metrics"],
  label: ["Label", "Labels"], value: ["Value", "Values"],
};
const FILTERS = ["job", "target", "metric", "label"];
const [ROWS, ROWS_MAX] = [25, 1000];
/** Each request is work for all nodes, so the pause before a refresh is a multiple of its duration. */
const [PAUSE_MS_MIN, PAUSE_FACTOR] = [10_000, 30];

/** A link to this page. Parameters that are not set are left out. */
function seriesLink(parameters, text) {
  return pageLink("cardinality", Object.entries(parameters).filter(([, value]) => value), text);
}

function estimate(number) {
  return number?.isEstimate
    ? make("abbr", { title: "an estimate, within 2 %" }, `about ${count(number.count)}`)
    : count(number?.count);
}

function grown(row) {
  return row.grown > 0 ? make("strong", { class: "more" }, `+${count(row.grown)}`)
    : count(row.grown).replace("-", "−");
}

function rule({ rule: suggestion }) {
  return suggestion && make("details", { class: "rule" },
    make("summary", {}, `saves ${count(suggestion.saves)}`),
    make("p", {}, `Put this ${suggestion.position} in the `, make("code", {}, suggestion.section), " of ",
      suggestion.job ? ["job ", make("strong", {}, suggestion.job)] : "each job that has these series", ":"),
    make("pre", {}, suggestion.yaml));
}

/** The name of a row, as a link that narrows the query to it. */
function narrowed(row, { by, sort, ...asked }) {
  const kept = ["grown", "churned"].includes(sort) ? sort : null;
  switch (by) {
    case "job":
      return seriesLink({ ...asked, job: row.name, by: asked.metric ? "target" : "metric",
        sort: asked.metric ? null : kept }, row.name);
    case "target":
      return [pageLink("target", { target: row.key }, row.name),
        make("div", { class: "quiet" }, row.job)];
    case "metric":
      return seriesLink({ ...asked, metric: row.name, by: "label" }, row.name);
    case "label":
      return seriesLink({ ...asked, label: row.name, by: "value" }, row.name);
    default:
      return row.name;
  }
}

/** The table of a response. `asked` has the request's parameters. */
export function rowsTable(view, asked, onSort) {
  const sorts = (name) => onSort && name;
  const rows = table(`Series by ${view.by}`, [
    { head: NAMES[view.by][0], class: "break", show: (row) => narrowed(row, asked) },
    view.by === "label" && { head: "Values", sort: sorts("values"), number: true,
      show: (row) => estimate(row.values) },
    { head: "Series", sort: sorts("series"), number: true, show: (row) => [count(row.series),
      make("progress", { max: row.of || 1, value: row.series, "aria-label": "share of all" })] },
    view.stage === "before" && { head: "After the rules", number: true,
      show: (row) => count(row.logged) },
    view.hasChanges && { head: "Grown", sort: sorts("grown"), number: true, show: grown },
    view.hasChanges && { head: "Churned", sort: sorts("churned"), number: true,
      show: (row) => count(row.churned) },
    { head: "Rule that drops it", class: "rules", show: rule },
  ].filter(Boolean), onSort);
  rows.update = (next) => {
    // Do not refresh while a suggested rule is expanded, because that would collapse it.
    if (rows.querySelector("[open]")) return;
    rows.show(next.rows.map((row) => ({ ...row, of: next.series })),
      (row) => row.key || row.name, "No series.");
    rows.markSorted(`-${next.sort}`);
  };
  return rows;
}

/** The metrics that have changed most, for the first page. */
export function changes(refreshNow) {
  let sort = "grown";
  const rows = table("Metrics that have changed most", [
    { head: "Metric", class: "break", show: (row) => row.name
      ? seriesLink({ by: "label", job: row.job, metric: row.name }, row.name)
      : make("span", { class: "quiet" }, "those of a stored configuration") },
    { head: "Job", show: (row) =>
      seriesLink({ by: row.name ? "metric" : "target", job: row.job, sort }, row.job) },
    { head: "Grown", sort: "grown", number: true, show: grown },
    { head: "Churned", sort: "churned", number: true, show: (row) => count(row.churned) },
  ], (column) => {
    sort = column;
    refreshNow();
  });
  const notices = make("div");
  const node = make("div", {}, notices, rows);
  node.refresh = async () => {
    const view = await ask(`/api/v1/cardinality?by=change&sort=${sort}&limit=5`);
    fill(notices, missing(view, "these stats"));
    rows.show(view.rows, (row) => `${row.job}\n${row.name}`, `No metric has ${view.sort}.`);
    rows.markSorted(`-${view.sort}`);
  };
  return node;
}

export function cardinality(main, refreshNow) {
  const given = new URLSearchParams(location.search);
  const asked = Object.fromEntries([...FILTERS, "stage", "sort"]
    .filter((name) => given.get(name)).map((name) => [name, given.get(name)]));
  asked.by = Object.hasOwn(NAMES, given.get("by")) ? given.get("by") : "job";
  const other = (changed, text, isCurrent) => {
    const node = seriesLink({ ...asked, sort: null, ...changed }, text);
    if (isCurrent) node.setAttribute("aria-current", "true");
    return node;
  };
  const tabs = make("div", { class: "tabs" },
    make("nav", { "aria-label": "Count by" }, Object.entries(NAMES)
      .filter(([by]) => by !== "value" || asked.label)
      .map(([by, [, name]]) => other({ by }, name, by === asked.by))),
    make("nav", { "aria-label": "Stage" },
      other({ stage: null }, "After the rules", asked.stage !== "before"),
      other({ stage: "before" }, "Before the rules", asked.stage === "before")));
  const [chosen, notices, list] = [make("p", { class: "chosen" }), make("div"), make("div")];
  const stats = cards();
  let [limit, rows] = [ROWS, null];
  const again = () => {
    rows?.querySelectorAll("[open]").forEach((details) => details.removeAttribute("open"));
    refreshNow();
  };
  const more = button("Show more", () => {
    limit = Math.min(ROWS_MAX, limit * 4);
    again();
  });
  const legend = make("span", { class: "quiet" }, "In the last hour. Grown: how many more series "
    + "there are. Churned: how many have ended.");
  more.hidden = legend.hidden = true;
  main.append(tabs, chosen, notices, stats, list, make("div", { class: "pager" }, more, legend));
  const refused = main.appendChild(refusedSeries(asked));
  const aggregated = main.appendChild(aggregatedSeries());
  if (asked.metric || asked.job) {
    const match = asked.metric && `{__name__=${JSON.stringify(asked.metric)}}`;
    const question = Object.entries({ match, job: asked.job, target: asked.target });
    main.append(make("p", {}, pageLink("explain", question.filter(([, value]) => value),
      "Explain these series rule by rule, or try other rules")));
  }

  function showChosen(url) {
    fill(chosen, FILTERS.filter((name) => asked[name]).map((name) => {
      const by = name === "label" && asked.by === "value" ? "label" : asked.by;
      const remove = other({ [name]: null, by }, "×");
      remove.setAttribute("aria-label", `Any ${name}`);
      const text = name === "target" ? pageLink("target", { target: asked.target }, url || asked.target)
        : asked[name];
      return make("span", {}, `${name} `, make("strong", {}, text), remove);
    }));
  }

  function sortBy(column) {
    asked.sort = column;
    history.replaceState(null, "", `?${new URLSearchParams(asked)}`);
    again();
  }

  async function refresh() {
    const began = performance.now();
    let view = null;
    try {
      view = await ask(`/api/v1/cardinality?${new URLSearchParams({ ...asked, limit })}`);
    } catch (error) {
      if (!(error.status < 500)) throw error;
      showChosen();
      return fill(notices, notice(error.message, true));
    }
    page.pause_ms = Math.max(PAUSE_MS_MIN, PAUSE_FACTOR * (performance.now() - began));
    showChosen(view.target);
    fill(notices, missing(view, "these stats"), view.warnings.map((text) => notice(text)),
      view.hiddenSeries > 0 ? notice(`${count(view.hiddenSeries)} series of stored configurations `
        + "are left out: only an administrator sees their names and labels.") : null);
    const nodes = view.nodes.length + view.missing.length;
    stats.show([
      ["Series", count(view.series),
        view.stage === "before" ? `${count(view.logged)} after the rules` : "in the last scrapes"],
      view.by !== "target" && [NAMES[view.by][1], estimate(view.rowsInAll)],
      ["Targets", count(view.targets), nodes > 1 && `on ${view.nodes.length} of ${nodes} nodes`],
    ].filter(Boolean));
    rows ??= list.appendChild(rowsTable(view, asked, sortBy));
    rows.update(view);
    more.hidden = !view.hasMore || limit === ROWS_MAX;
    legend.hidden = !view.hasChanges;
    await Promise.all([refused.refresh(), aggregated.refresh()]);
    return view.thisNode;
  }
  const page = { refresh, pause_ms: PAUSE_MS_MIN };
  return page;
}
