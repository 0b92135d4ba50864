// Shows what a target's owner knows about it, and fetches the target on request.

import { rowsTable } from "./cardinality.js";
import {
  ago, ask, badge, button, cards, count, fill, labels, link, make, missing, notice, pageLink, size,
  span, table,
} from "./dom.js";

const METRICS_SHOWN = 10;

function bodyText(text, name) {
  return make("pre", { class: "scroll body", tabindex: 0, "aria-label": name }, text);
}

export function target(main) {
  const given = new URLSearchParams(location.search).get("target") || "";
  const query = new URLSearchParams({ target: given });
  const [head, notices, errorBody, metrics, fetched] = [1, 2, 3, 4, 5].map(() => make("div"));
  const stats = cards();
  const scrapes = table("The last scrapes", [
    { head: "Scrape", show: (scrape) => ["last", "1 earlier", "2 earlier", "3 earlier"][scrape.age] },
    { head: "Health", show: (scrape) => scrape.isUp ? badge("up", "good") : badge("down", "bad") },
    { head: "Samples", number: true, show: (scrape) => rounded(scrape, scrape.samples) },
    { head: "Series", number: true, show: (scrape) => rounded(scrape, scrape.series) },
    { head: "Size", number: true, show: (scrape) => size(scrape.bytes) },
    { head: "Took", number: true, show: (scrape) => span(scrape.durationS * 1000) },
  ]);
  const [results, hint] = [make("p", { class: "results" }), make("span", { class: "quiet" })];
  const fetchButton = button("Fetch now", fetchNow);
  const allMetrics = make("p", {},
    pageLink("cardinality", { by: "metric", target: given }, "All metrics"), " · ",
    pageLink("cardinality", { by: "label", target: given }, "Labels"), " · ",
    pageLink("cardinality", { by: "metric", target: given, stage: "before" }, "Before the rules"));
  const known = make("div", { hidden: true }, stats, make("h2", {}, "Last scrapes"), results,
    scrapes, make("h2", {}, "Metrics"), metrics, allMetrics, make("h2", {}, "Response"),
    make("div", { class: "pager" }, fetchButton, hint), fetched);
  fetched.setAttribute("aria-live", "polite");
  main.append(head, notices, errorBody, known);
  let [rows, shownScrape, isFetching] = [null, null, false];

  async function fetchNow() {
    isFetching = fetchButton.disabled = true;
    fill(fetched, make("p", { class: "quiet" }, "…"));
    try {
      const response = await ask(`/api/v1/target/fetch?${query}`, "POST");
      fill(fetched, response.error && notice(response.error, true),
        make("p", { class: "quiet" }, `Took ${span(response.durationS * 1000)}.`,
          response.isCut ? " Only the first MiB is shown." : response.body ? "" : " There is no body."),
        response.body && bodyText(response.body, "The response"));
    } catch (error) {
      fill(fetched, notice(error.message, true));
    }
    isFetching = fetchButton.disabled = false;
  }

  /** Shows what needs further requests, and changes only with a scrape. */
  async function showDetails(view, showsBodies) {
    const { body } = showsBodies && view.last.hasErrorBody
      ? await ask(`/api/v1/target/error-body?${query}`, "POST") : {};
    fill(errorBody, body && [make("p", { class: "quiet" }, "The body began with:"),
      bodyText(body, "The start of the body")]);
    const asked = { by: "metric", target: view.key };
    const counted = await ask(
      `/api/v1/cardinality?${new URLSearchParams({ ...asked, limit: METRICS_SHOWN })}`);
    allMetrics.hidden = counted.hiddenSeries > 0;
    if (allMetrics.hidden) {
      return fill(metrics, make("p", { class: "quiet" }, "Those of a stored configuration are "
        + "shown only to an administrator."));
    }
    rows ??= rowsTable(counted, asked);
    if (!rows.isConnected) metrics.append(rows);
    if (counted.missing.length === 0) rows.update(counted);
  }

  async function refresh() {
    let view = null;
    try {
      view = await ask(`/api/v1/target?${query}`);
    } catch (error) {
      if (!(error.status < 500)) throw error;
      known.hidden = true;
      return fill(notices, notice(error.message, true));
    }
    const { last } = view;
    fill(head, make("h2", { class: "title" }, link(view.url)), make("p", {}, labels(view.labels),
      pageLink("service-discovery", { target: view.key }, "relabelling"), " · ",
      pageLink("explain", { job: view.job, target: view.key }, "explain a series, try rules")));
    fill(notices, missing(view, "this page"), !view.owner ? notice("No node scrapes it.", true) : null,
      last?.lastError && notice(last.lastError, !last.results[0]),
      last?.leftOut && notice(last.leftOut, true));
    known.hidden = !last;
    if (!last) return view.thisNode;
    const [newest] = last.scrapes;
    stats.show([
      ["Health", !newest ? badge("unknown") : last.results[0] ? badge("up", "good")
        : badge("down", "bad"), `scraped ${newest ? ago(last.lastScrapeMs, view.nowMs) : "never"}`],
      ["Job", pageLink("targets", { job: view.job }, view.job), `every ${span(view.intervalMs)}`],
      ["Owner", view.owner],
      ["Series", count(newest?.series), newest && `from ${count(newest.samples)} samples`],
      ...last.seriesLimit == null ? [] : [["Limit", count(last.seriesLimit), "without up and scrape_*"]],
    ]);
    const failed = last.results.filter((isUp) => !isUp).length;
    fill(results, make("span", { "aria-hidden": "true" },
      last.results.toReversed().map((isUp) => make("i", { class: isUp ? "good" : "bad" }))),
    newest && `${failed} of the last ${last.results.length} failed`);
    scrapes.show(last.scrapes.map((entry, age) => ({ ...entry, age, isUp: last.results[age] })),
      (entry) => entry.age, "None yet.");
    const showsBodies = last.showsBodies && !view.isStored;
    fetchButton.disabled = !showsBodies || isFetching;
    fill(hint, view.isStored ? "The responses of a stored configuration are never shown."
      : showsBodies ? `${view.owner} fetches it, with the job's credentials.`
        : "Bodies may hold secrets. To see them, start this node and the owner with "
          + "--web.enable-bodies.");
    // The time is set when a scrape begins, and the stats when it ends.
    const scrape = JSON.stringify([last.lastScrapeMs, newest]);
    if (scrape !== shownScrape) await showDetails(view, showsBodies);
    shownScrape = scrape;
    return view.thisNode;
  }
  return { refresh, pause_ms: 5000 };
}

/** The counts of earlier scrapes are stored with only twelve significant bits. */
function rounded(scrape, number) {
  return `${scrape.isRounded && number >= 4096 ? "about " : ""}${count(number)}`;
}
