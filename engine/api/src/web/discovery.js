// Shows the state of each discovery source, and what relabelling did to each target.

import {
  ago, arrange, ask, badge, button, count, fill, labels, make, notice, pageLink, prose, table,
} from "./dom.js";
import { filter } from "./filter.js";

const PAGE_SIZE = 25;
const JOBS_SHOWN = 20;
const MONITORS_SHOWN = 20;
const CHEAP_MS = 300;
const TONES = { active: "good", invalid: "bad", duplicate: "warn" };
const MONITOR_TONES = { accepted: "good", refused: "bad", stale: "warn" };

export function discovery(main, refreshNow) {
  // The node relabels targets to list them, so a slow list is fetched only on request.
  let [isDue, isCheap] = [true, false];
  const { form, pager, parameters, offset, offer } = filter(
    "part of an address or of a label's value", { job: "Job", state: "State" }, PAGE_SIZE, () => {
      isDue = true;
      refreshNow();
    });
  offer("state", ["active", "dropped", "invalid", "duplicate"]);
  const counted = (head, state) => ({ head, number: true, show: (job) => job[state] > 0
    ? pageLink("service-discovery", { job: job.name, state }, count(job[state])) : count(job[state]) });
  const jobs = table("Jobs", [
    { head: "Job", class: "break", show: (job) =>
      job.name ? pageLink("service-discovery", { job: job.name }, job.name) : "no job" },
    { head: "Discovered", number: true, show: (job) => count(job.discovered) },
    counted("Active", "active"), counted("Dropped", "dropped"), counted("Invalid", "invalid"),
    { head: "Sources", class: "break wide", show: (job) => job.sources.length > 0
      ? job.sources.map(source) : badge("static") },
  ]);
  const [omitted, list] = [make("div"), make("div")];
  const monitors = monitorList();
  if (parameters.has("target")) {
    main.append(make("p", {}, pageLink("service-discovery", {}, "‹ All discovered targets")), list);
  } else {
    main.append(jobs, omitted, monitors, make("h2", {}, "Discovered targets"), form, pager, list);
  }

  async function refresh() {
    const [summary, { sources, monitors: objects }] = await Promise.all(
      [ask("/api/v1/discovery/jobs"), ask("/api/v1/discovery")]);
    monitors.show(objects);
    offer("job", summary.jobs.map((job) => job.name));
    const all = new Map(summary.jobs.map((job) => [job.name, { ...job, sources: [] }]));
    // A source that defines jobs, such as kubernetes_monitors, belongs to no job itself.
    const others = { name: "", sources: [] };
    for (const status of sources) {
      const known = status.jobs.map((job) => all.get(job)).filter(Boolean);
      for (const job of known.length > 0 ? known : [others]) job.sources.push(status);
    }
    if (others.sources.length > 0) all.set("", others);
    const fails = (job) => job.invalid > 0 || job.sources.some((status) => status.lastError);
    const chosen = [...all.values()].sort((a, b) => fails(b) - fails(a))
      .filter((job) => job.name === (parameters.get("job") || job.name));
    jobs.show(chosen.slice(0, JOBS_SHOWN), (job) => job.name, "No job is configured.");
    fill(omitted, chosen.length > JOBS_SHOWN ? make("p", { class: "quiet" },
      `${count(chosen.length - JOBS_SHOWN)} more jobs: choose one below.`) : null);

    return isDue || (isCheap && !list.querySelector("[open]")) ? refreshList() : undefined;
  }

  async function refreshList() {
    const [asked, started] = [String(parameters), performance.now()];
    isDue = isCheap = false;
    const view = await ask(`/api/v1/discovery/targets?${asked}&limit=${PAGE_SIZE}`)
      .catch((error) => fill(list, notice(error.message, true)));
    if (!view || asked !== String(parameters)) return undefined;
    isCheap = performance.now() - started < CHEAP_MS;
    const shown = view.targets.length;
    pager.show(shown > 1 ? `${count(offset() + 1)}–${count(offset() + shown)}` : "", view.hasMore);
    fill(list, shown > 0 ? view.targets.map((target) => explanation(target, shown === 1))
      : notice("Discovery has found no such target. Check the sources of its job."));
    return view.thisNode;
  }
  return { refresh, pause_ms: 5000 };
}

/** The objects of kubernetes_monitors, which the API sorts with the worst states first. */
function monitorList() {
  const rows = table("Kubernetes monitors", [
    { head: "Object", class: "break", show: (monitor) => monitor.name },
    { head: "State", show: (monitor) => badge(monitor.state, MONITOR_TONES[monitor.state]) },
    { head: "Reason and jobs", class: "break wide", show: (monitor) => [
      monitor.reason ? make("div", {}, prose(monitor.reason)) : null,
      ...monitor.jobs.map((job) => make("div", {}, pageLink("service-discovery", { job }, job)))] },
  ]);
  const [node, heading] = [make("div"), make("h2", {}, "Kubernetes monitors")];
  let [objects, isWhole] = [[], false];
  const more = button("", () => {
    isWhole = true;
    node.show(objects);
  });
  node.show = (all) => {
    objects = all;
    const shown = isWhole ? all : all.slice(0, MONITORS_SHOWN);
    rows.show(shown, (monitor) => monitor.name);
    more.textContent = `Show all ${count(all.length)} objects`;
    arrange(node, all.length === 0 ? []
      : shown.length < all.length ? [heading, rows, more] : [heading, rows]);
  };
  return node;
}

function source(status) {
  const tone = { up: "good", failing: "bad" }[status.state];
  return make("div", {}, badge(`${status.kind}: ${status.state}`, tone), ` ${status.description} `,
    status.lastSuccess && make("small", { class: "quiet" },
      `answered ${ago(Date.parse(status.lastSuccess), Date.now())}`),
    status.lastError ? make("div", { class: "error" }, prose(status.lastError)) : null);
}

function explanation(target, isOpen) {
  // Targets of one host may differ only in their path, their parameters or their instance.
  const { instance, __metrics_path__: path = "" } = target.labels ?? target.discoveredLabels;
  const place = target.url || (target.address ? target.address + path : "no address");
  const name = instance && !place.includes(instance) ? `${instance} (${place})` : place;
  const row = (head, ...content) => [make("dt", {}, head), make("dd", {}, ...content)];
  return make("details", { class: "explanation", open: isOpen },
    make("summary", {}, make("strong", {}, name), " ",
      badge(target.state, TONES[target.state]), " ",
      make("span", { class: "quiet" }, prose(`job ${target.job}: ${target.reason}`))),
    make("dl", {},
      row("Discovered", labels(target.discoveredLabels)),
      target.steps?.flatMap((step, index) =>
        row(`Rule ${index + 1}`, make("code", {}, step.rule), effect(step)))
        ?? row("Rules", "Those of a stored configuration are shown only with "
          + "--config.enable-read-api, to those who may read it."),
      target.url ? row("Result", make("div", {}, target.url), labels(target.labels)) : null));
}

/** What a rule has done to a target or a series. A step without `changes` hides its labels. */
export function effect(step, what = "target") {
  if (!step.keep) {
    return make("div", {}, badge(`drops the ${what}`, "bad"), " ", labels(step.read ?? {}));
  }
  if (!step.changes) return null;
  if (step.changes.length === 0) return make("div", { class: "quiet" }, "changes nothing");
  const changed = (tag, name, value) => value && make(tag, { class: "label" }, `${name}="${value}"`);
  return make("div", {}, step.changes.flatMap(({ name, before, after }) =>
    [changed("del", name, before), changed("ins", name, after)]),
  step.changesLeftOut ? make("div", { class: "quiet" }, `and ${step.changesLeftOut} more`) : null,
  step.output
    ? make("details", {}, make("summary", {}, "all labels after this rule"), labels(step.output))
    : null);
}
