// Shows the stats of this process, and everything that is going wrong.

import {
  ago, ask, badge, cards, compact, count, counted, fill, make, notice, pageLink, prose, span,
  table,
} from "./dom.js";
import { changes } from "./cardinality.js";
import { incidentNotice } from "./cluster.js";
import { graphs } from "./graphs.js";
import { pushes } from "./pushes.js";
import { refusedSeries } from "./refused.js";
import { routing } from "./routing.js";
import { reloadNotice } from "./status.js";

const DOWN_SHOWN = 10;

export function overview(main, refreshNow) {
  const notices = make("div");
  const stats = cards();
  const endpoints = table("Where samples are sent", [
    { head: "Endpoint", class: "break", show: (endpoint) =>
      [endpoint.name, endpoint.name.includes(endpoint.url) ? null : make("div", { class: "quiet" }, endpoint.url)] },
    { head: "Lag", number: true, show: (endpoint) => lag(endpoint.lagMs) },
    { head: "Unsent", number: true, show: (endpoint) => [compact(endpoint.leftSamples), catchUp(endpoint)] },
    { head: "Sent", number: true, show: (endpoint) => compact(endpoint.sent) },
    { head: "Refused", number: true, show: (endpoint) => bad(endpoint.failed) },
    { head: "Retried", number: true, show: (endpoint) => compact(endpoint.retried) },
    { head: "Status", show: (endpoint) => status(endpoint.lastAnswer) },
    { head: "Last error", class: "error", show: (endpoint) => lastError(endpoint, now) },
  ]);
  const down = table("Targets whose last scrape failed, on any node", [
    { head: "Target", class: "break", show: (target) => pageLink("target", { target: target.key }, target.url) },
    { head: "Job", show: (target) => target.job },
    { head: "Last scrape", class: "nowrap", show: (target) => ago(target.health?.lastScrapeMs, now) },
    { head: "Error", class: "error", show: (target) => target.health?.lastError || "" },
  ]);
  const refused = table("Series that a receiver refuses", [
    { head: "Series", class: "break", show: (refusal) => refusal.series },
    { head: "Response", class: "error", show: (refusal) => refusal.answer },
    { head: "Times", number: true, show: (refusal) => compact(refusal.times) },
  ]);
  const refusals = make("div", {}, make("h2", {}, "Refused series"), refused);
  const moreDown = make("p");
  let now = 0;
  const [lastHour, changed, leftOut] = [graphs("self"), changes(refreshNow), refusedSeries()];
  const [routes, pushed] = [routing(), pushes()];
  const scope = make("p", { class: "quiet", hidden: true }, "Figures and remote write of this "
    + "node; the tables of series and targets cover the whole ", make("a", { href: "cluster" }, "cluster"), ".");
  main.append(notices, scope, stats, lastHour, make("h2", {}, "Remote write"), endpoints, routes,
    pushed, refusals, leftOut, make("h2", {}, "Series that changed most in the last hour"), changed,
    make("h2", {}, "Targets that are down"), down, moreDown);

  async function refresh() {
    const [view, list, info, { sources }, { nodes, incidents }] = await Promise.all([
      ask("/api/v1/overview"),
      ask(`/api/v1/cluster/targets?state=down&scope=all&limit=${DOWN_SHOWN}`),
      ask("/api/v1/status/runtimeinfo"), ask("/api/v1/discovery"), ask("/api/v1/cluster/fitness"),
      lastHour.refresh(), changed.refresh(), leftOut.refresh(), routes.refresh(), pushed.refresh(),
    ]);
    scope.hidden = nodes.length <= 1;
    now = view.nowMs;
    const failed = Object.entries(view.scrapes).filter(([result]) => result !== "ok");
    const scrapes = Object.values(view.scrapes).reduce((sum, amount) => sum + amount, 0);
    const failures = failed.reduce((sum, [, amount]) => sum + amount, 0);
    const own = nodes.find((node) => node.name === list.thisNode);
    stats.show([
      ["Targets", count(view.targets), `${count(list.matched)} down${nodes.length > 1 ? " in the cluster" : ""}`],
      ["Samples", compact(view.samplesTotal), "since the start"],
      ["Scrapes", compact(scrapes), `${compact(failures)} failed`],
      ["Missed slots", count(view.slotsMissed), "since the start"],
      ["Samples lost", count(own?.samplesLost ?? view.samplesLost),
        `${count(own?.samplesDoubtful ?? 0)} more are doubtful`],
      ["Running for", span(now - view.startedMs),
        `version ${view.version}, ${counted(view.shards, "shard")}`],
    ]);
    endpoints.show(view.endpoints, (endpoint) => endpoint.name, "No remote_write is configured.");
    const series = view.endpoints.flatMap((endpoint) => endpoint.refused);
    refusals.hidden = series.length === 0;
    refused.show(series, (refusal) => refusal.series, "None.");
    down.show(list.targets, (target) => target.key, "None.");
    fill(notices, reloadNotice(info), incidents.map(incidentNotice),
    sources.some((source) => source.state === "failing") ? notice(["A source of targets is failing: see ",
      pageLink("service-discovery", {}, "service discovery"), "."], true) : null,
    view.notDone.length > 0
      ? notice(`Parts of the configuration have no effect: ${view.notDone.join("; ")}.`)
      : null);
    fill(moreDown, list.matched > DOWN_SHOWN
      ? pageLink("targets", { state: "down" }, "Show all that are down") : null);
    return list.thisNode;
  }
  return { refresh, pause_ms: 5000 };
}

function lag(ms) {
  return ms > 60_000 ? badge(span(ms), "bad") : ms > 15_000 ? badge(span(ms), "warn") : span(ms);
}

function catchUp({ leftSeconds }) {
  return leftSeconds === 0 ? null : make("div", { class: "quiet" },
    leftSeconds === null ? "growing" : `sent in ${span(leftSeconds * 1000)}`);
}

function isError(response) {
  return response.status < 200 || response.status > 299;
}

function status(response) {
  return response ? badge(response.status || "no response", isError(response) ? "bad" : "good") : "–";
}

function lastError({ lastAnswer, lastError: error }, now) {
  if (!error) return null;
  return isError(lastAnswer) ? `for ${span(now - lastAnswer.sinceMs)}: ${lastAnswer.text}`
    : make("span", { class: "quiet" },
      prose(`${ago(error.atMs, now)}, ${error.status || "no response"}: ${error.text}`));
}

function bad(number) {
  return number > 0 ? badge(compact(number), "bad") : "0";
}
