// Traces the series that match a selector rule by rule, and shows the effect of edited rules.

import { effect } from "./discovery.js";
import { ask, badge, button, count, fill, labels, make, notice, pageLink, prose } from "./dom.js";

const TONES = {
  kept: "good", sent: "good", active: "good", waiting: "warn", duplicate: "warn", dropped: "warn",
  aggregated: "good", refused: "bad", fails: "bad", invalid: "bad",
};
const EXAMPLE = "- action: drop\n  source_labels: [__name__]\n  regex: go_.*";

export function explain(main) {
  const parameters = new URLSearchParams(location.search);
  const match = make("input", { type: "search", name: "match", autocomplete: "off",
    placeholder: 'http_requests_total{code="500"}', value: parameters.get("match") });
  const job = make("select", { name: "job" });
  const form = make("form", { role: "search" }, make("label", { class: "wide" }, "Series", match),
    make("label", {}, "Job", job), make("button", { type: "submit" }, "Explain"));
  const editor = (name) => make("textarea", { name, rows: 12, spellcheck: "false", wrap: "off",
    placeholder: name === "metric_relabel_configs" ? EXAMPLE : null });
  const [ofTargets, ofSeries] = [editor("relabel_configs"), editor("metric_relabel_configs")];
  const [scope, hint, result] = [make("div"), make("div"), make("div", { id: "result" })];
  const editors = make("div", { class: "editors" }, [
    [ofTargets, "Try on targets", () => run("targets", ofTargets.value, targetsTried)],
    [ofSeries, "Try on series", () => run("series", ofSeries.value, seriesFound)],
  ].map(([area, text, onClick]) =>
    make("div", {}, make("label", {}, make("code", {}, area.name), area), button(text, onClick))));
  main.append(form, scope,
    make("details", { class: "trial", open: parameters.has("job") && !parameters.has("match") },
      make("summary", {}, "Try other rules, without applying them"), hint, editors), result);

  /** Asks the API. Of several overlapping requests, only the response to the last is shown. */
  let asked = 0;
  async function run(route, rules, show) {
    for (const field of [match, job]) {
      if (field.value.trim()) parameters.set(field.name, field.value.trim());
      else parameters.delete(field.name);
    }
    history.replaceState(null, "", String(parameters) ? `?${parameters}` : location.pathname);
    fill(scope, parameters.has("target") ? make("p", { class: "quiet" }, "Only one target is asked. ",
      pageLink("explain", { match: match.value, job: job.value }, "Ask the others too")) : null);
    const number = ++asked;
    fill(result, make("p", { class: "quiet", role: "status" }, "Asking…"));
    const method = rules == null ? "GET" : "POST";
    const shown = await ask(`/api/v1/explain/${route}?${parameters}`, method, rules)
      .then(show, (error) => notice(error.message, true));
    if (number === asked) fill(result, shown);
  }

  async function loadRules() {
    const name = job.value;
    editors.hidden = true;
    if (!name) return fill(hint, make("p", { class: "quiet" }, "Choose a job first."));
    const rules = await ask(`/api/v1/explain/rules?${new URLSearchParams({ job: name })}`)
      .catch((error) => fill(hint, notice(error.message, true)));
    if (!rules || name !== job.value) return undefined;
    [ofTargets.value, ofSeries.value] = [rules.relabelConfigs ?? "", rules.metricRelabelConfigs ?? ""];
    editors.hidden = false;
    return fill(hint, rules.relabelConfigs != null ? null : notice("The rules of a stored "
      + "configuration are shown only with --config.enable-read-api, to those who may read it."));
  }

  job.addEventListener("change", () => {
    parameters.delete("target");
    loadRules();
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    run("series", null, seriesFound);
  });

  let isFirst = true;
  async function refresh() {
    const { scrapePools } = await ask("/api/v1/scrape_pools");
    const chosen = isFirst ? parameters.get("job") || "" : job.value;
    fill(job, [...new Set(["", ...scrapePools, chosen])].map((value) =>
      make("option", { value }, value || "any")));
    job.value = chosen;
    if (!isFirst) return;
    isFirst = false;
    loadRules();
    if (match.value) run("series", null, seriesFound);
  }
  return { refresh, pause_ms: 30_000 };
}

const row = (head, ...content) => [make("dt", {}, head), make("dd", {}, ...content)];
const state = (result) => badge(result.state, TONES[result.state]);

function rules(steps, what) {
  return steps.flatMap((step, index) =>
    row(`Rule ${index + 1}`, make("code", {}, step.rule), effect(step, what)));
}

function seriesFound(view) {
  const isOnly = view.targets.flatMap((target) => target.series).length === 1;
  const head = [make("p", { role: "status" }, prose(view.summary)),
    ...view.notes.map((text) => notice(text))];
  return [...head, ...view.targets.flatMap((target) => [
    make("h2", { class: "title" }, pageLink("target", { target: target.key }, target.url)),
    make("p", { class: "quiet" }, `Job ${target.job}, scraped by ${target.owner}`),
    ...target.notes.map((text) => notice(text)),
    ...target.series.map((traced) => series(traced, isOnly)),
  ])];
}

function selector({ __name__: name = "", ...others }) {
  const pairs = Object.entries(others).map(([label, value]) => `${label}=${JSON.stringify(value)}`);
  return `${name}{${pairs.join(", ")}}`;
}

function series(traced, isOpen) {
  const own = traced.endpoints.filter((endpoint) => endpoint.state !== "elsewhere");
  const worst = own.find((endpoint) => endpoint.state !== "sent") ?? own[0] ?? traced;
  const name = selector(traced.steps[0]?.changes ? traced.input : traced.labels ?? traced.input);
  return make("details", { class: "explanation", open: isOpen },
    make("summary", {}, make("code", {}, name), " ", state(worst), " ",
      worst.reason === worst.state ? null : make("span", { class: "quiet" }, prose(worst.reason))),
    make("dl", {}, row("Scraped", labels(traced.input)), rules(traced.steps, "series"),
      row("Job", state(traced), " ", prose(traced.reason)),
      traced.endpoints.flatMap((endpoint) => [
        ...row("Endpoint", make("strong", {}, endpoint.url)),
        ...(endpoint.aggregation ?? []).flatMap((rule) => row("Aggregation", prose(rule.text),
          rule.results.map((result) => make("div", {}, make("code", {}, selector(result.labels)),
            result.isSent ? null : prose(", which `write_relabel_configs` drop"))))),
        ...rules(endpoint.steps, "series"),
        ...row("Result", make("div", {}, state(endpoint), " ",
          endpoint.reason === endpoint.state ? null : prose(endpoint.reason)), labels(endpoint.labels ?? {})),
      ])));
}

function targetsTried(view) {
  const states = ["active", "dropped", "invalid", "duplicate"]
    .filter((name) => view.before[name] + view.after[name] > 0)
    .map((name) => `${name} ${count(view.before[name])} → ${count(view.after[name])}`);
  const part = view.checked < view.discovered
    ? ` There was no time for the other ${count(view.discovered - view.checked)}.` : "";
  const outcome = (result) => [make("div", {}, state(result), " ", result.reason || result.url),
    ...labels(result.labels ?? {})];
  return [
    make("p", { role: "status" }, `These rules change ${count(view.changed)} of `
      + `${count(view.checked)} discovered targets${states.length > 0 ? ": " : ""}${states.join(", ")}.${part}`),
    ...view.targets.map((target) => make("details", { class: "explanation", open: view.changed === 1 },
      make("summary", {}, make("strong", {}, target.address || "no address"), " ", state(target.before),
        " → ", state(target.after)),
      make("dl", {}, row("Discovered", labels(target.discoveredLabels)), rules(target.steps, "target"),
        row("Now", outcome(target.before)), row("Then", outcome(target.after))))),
  ];
}
