// Shows the targets of all nodes grouped by job, those that are down first.

import {
  ago, arrange, ask, badge, button, count, counted, fill, labels, make, notice, pageLink, size,
  span, table,
} from "./dom.js";
import { filter } from "./filter.js";

const PAGE_SIZE = 100;
/** While several jobs match, a large one must not push the others off the page. */
const PER_JOB = 10;
const LARGEST_FIRST = ["samples", "size"];
const TONES = { up: "good", down: "bad" };

export function targets(main, refreshNow) {
  const { form, pager, parameters, offset, set, offer } = filter(
    "part of a URL or of a label's value", { job: "Job", node: "Node", state: "State" },
    PAGE_SIZE, refreshNow);
  offer("state", ["up", "down", "unknown", "unowned", "moving"]);
  const sort = () => parameters.get("sort") || "health";
  const [notices, list] = [make("div"), make("div", { class: "targets" })];
  main.append(form, notices, pager, list);
  let now = 0;

  const columns = [
    { head: "Target", sort: "url", show: (target) => [
      pageLink("target", { target: target.key }, target.url), make("div", {},
      labels(target.labels), pageLink("service-discovery", { target: target.key }, "relabelling"))] },
    { head: "Health", sort: "health", show: (target) =>
      target.leftOut > 0 && target.health?.health === "up" ? badge("limited", "warn")
        : badge(target.health?.health || "unknown", TONES[target.health?.health]) },
    { head: "Owner", sort: "owner", show: (target) => [target.owner || badge("nobody", "bad"),
      target.next && make("div", { class: "quiet" },
        `→ ${target.next.owner || "nobody"} ${ago(target.next.fromMs, now)}`)] },
    { head: "Last scrape", sort: "last_scrape", show: (target) => ago(target.health?.lastScrapeMs, now) },
    { head: "Took", sort: "duration", number: true, show: (target) =>
      target.health?.lastScrapeMs == null ? "–" : span(target.health.lastDurationS * 1000) },
    { head: "Samples", sort: "samples", number: true, show: (target) => count(target.samples) },
    { head: "Size", sort: "size", number: true, show: (target) => size(target.bytes) },
    { head: "Error", class: "error", show: (target) => target.whyUnowned || target.health?.lastError
      || (target.leftOut > 0 && `A limit leaves ${count(target.leftOut)} series out.`) },
  ];

  function section(name) {
    const heading = make("h2");
    const rows = table(`Targets of ${name}`, columns, (column) => {
      const orders = [column, `-${column}`];
      if (LARGEST_FIRST.includes(column)) orders.reverse();
      set("sort", orders[sort() === orders[0] ? 1 : 0]);
    });
    const more = button("", () => set("job", name));
    const node = make("section", {}, heading, rows, more);
    node.show = (job, members, isOnlyJob) => {
      const tone = job.down > 0 ? "bad" : job.up === job.targets ? "good" : "warn";
      fill(heading, name, " ", badge(`${count(job.up)} of ${count(job.targets)} up`, tone));
      rows.show(members, (target) => target.key);
      rows.markSorted(sort());
      more.hidden = isOnlyJob || members.length === job.matched;
      fill(more, `Show all ${count(job.matched)}`);
    };
    return node;
  }

  let sections = new Map();
  function show(view) {
    const jobs = new Map(view.jobs.filter((job) => job.matched > 0).map((job) => [job.name, job]));
    const names = [...new Set(view.targets.map((target) => target.job))];
    sections = new Map(names.map((name) => [name, sections.get(name) || section(name)]));
    for (const [name, node] of sections) {
      node.show(jobs.get(name), view.targets.filter((target) => target.job === name), jobs.size === 1);
    }
    if (sections.size > 0) arrange(list, [...sections.values()]);
    else {
      fill(list, make("p", {}, "No target matches. ", pageLink("service-discovery",
        { search: parameters.get("search") || "" }, "Look among the dropped ones.")));
    }
    const last = offset() + view.targets.length;
    const total = view.matched < view.total ? ` (${count(view.total)} in all)` : "";
    pager.show(jobs.size === 1
      ? `${count(offset() + 1)}–${count(last)} of ${count(view.matched)}${total}`
      : `${counted(view.matched, "target")} in ${counted(jobs.size, "job")}${total}`, view.hasMore);
    const config = parameters.get("config");
    fill(notices, config && make("p", {}, "Only the configuration ", make("strong", {}, config),
      " is shown. ", pageLink("targets", {}, "Show all targets.")),
    view.warnings.map((text) => notice(text)));
  }

  let rounds = 0;
  async function refresh() {
    const asked = String(parameters);
    if (rounds++ % 10 === 0) {
      offer("node", (await ask("/api/v1/cluster")).members.map((member) => member.name));
    }
    const view = await ask(`/api/v1/cluster/targets?${new URLSearchParams({
      ...Object.fromEntries(parameters), sort: sort(), limit: PAGE_SIZE, per_job: PER_JOB,
      scope: "all" })}`);
    // If the filter has changed meanwhile, another request follows at once.
    if (String(parameters) !== asked) return view.thisNode;
    now = view.nowMs;
    offer("job", view.jobs.map((job) => job.name));
    show(view);
    if (offset() > 0 && view.targets.length === 0) set("offset", 0);
    // Each refresh collects the health of all targets.
    page.pause_ms = Math.max(3000, view.total / 2);
    return view.thisNode;
  }
  const page = { refresh, pause_ms: 3000 };
  return page;
}
