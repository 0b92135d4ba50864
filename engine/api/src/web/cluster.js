// Takes the members as this node knows them and shows their states, their shares and what moved.

import {
  ago, ask, badge, cards, compact, count, fill, link, make, notice, pageLink, percent,
  prose, span, table,
} from "./dom.js";
import { graphs } from "./graphs.js";

const TONES = {
  participant: "good", draining: "warn", unfit: "warn", suspect: "warn", dead: "bad",
};
const SKEW_MS_BAD = 500;
const CAUSES = {
  join: "a node joins", leave: "a node leaves", crash: "a node crashed", weight: "a new weight",
  jobs: "changed jobs", heavy: "levelling by samples",
};

function causes(text) {
  return text.split(", ").map((cause) => CAUSES[cause] || cause).join(", ");
}

export function cluster(main) {
  let [now, allSamples] = [0, 0];
  const notices = make("div");
  const figures = cards();
  const members = table("Members, as this node knows them", [
    { head: "Node", class: "break", show: (one) => [address(one), one.isSelf ? " (this node)" : null,
      make("div", { class: "quiet" }, [one.gossipAddress, one.zone && `zone ${one.zone}`,
        one.software && `v${one.software}`].filter(Boolean).join(", "))] },
    { head: "State", show: (one) => [badge(one.state, TONES[one.state]),
      one.deadSinceMs == null ? null : make("small", { class: "quiet" },
        ` ${ago(one.deadSinceMs, now)}, by ${one.accusedBy}`)] },
    { head: "Share of samples", class: "nowrap", show: (one) =>
      one.samplesPerSecond == null || allSamples === 0 ? "–" : [make("progress",
        { max: allSamples, value: one.samplesPerSecond, "aria-label": `share of ${one.name}` }),
      percent(one.samplesPerSecond / allSamples)] },
    { head: "Targets", number: true, show: (one) => count(one.targets) },
    { head: "Samples/s, last minute", number: true, show: (one) => compact(one.samplesPerSecond) },
    { head: "Weight", number: true, show: (one) => one.weight },
    { head: "Next change", show: change },
    { head: "Last seen", class: "nowrap", show: (one) => one.isSelf ? "–" : ago(one.lastContactMs, now) },
    { head: "Clock", number: true, show: skew },
  ]);
  const fitness = table("How each node fares", [
    { head: "Node", class: "break", show: (one) => one.name },
    { head: "Fitness", show: (one) => one.isUnfit ? badge("unfit", "bad")
      : one.problems.length > 0 ? badge("fit, see above", "warn") : badge("fit", "good") },
    { head: "Lag", number: true, show: (one) => span(one.lagMs) },
    { head: "Unsent", number: true, show: (one) => compact(one.backlogSamples) },
    { head: "Targets down", number: true, show: (one) => count(one.targetsDown) },
    { head: "Sends WAL of", class: "break", show: (one) => one.adoptedLogs.join(", ") || "–" },
  ]);
  const fitnessPart = make("div", {}, make("h2", {}, "Fitness"), fitness);
  const moves = table("Changes of the last hour", [
    { head: "When", class: "nowrap", show: (one) => ago(one.atMs, now) },
    { head: "What", show: (one) => causes(one.cause) },
    { head: "Nodes", show: (one) => one.nodes.join(", ") },
    { head: "Targets moved", number: true, show: (one) => count(one.targets) },
    { head: "From → to", class: "break", show: (one) => one.flows.map((flow) =>
      `${flow.from || "nobody"} → ${flow.to || "nobody"}: ${count(flow.targets)}`).join("; ") },
  ]);
  const drift = make("div");
  const [finder, leaver] = [ownerForm(), whatIfForm()];
  const lastHour = graphs("all");
  main.append(notices, figures, lastHour, make("h2", {}, "Members"), members,
    make("p", { class: "quiet" }, "Load is levelled by samples, so a node with large targets has "
      + "fewer of them."), fitnessPart,
    make("h2", {}, "Who scrapes a target?"), finder,
    make("h2", {}, "What if a node leaves?"), leaver.node,
    make("h2", {}, "Moves of the last hour"), moves, drift);

  function address(one) {
    const isAddress = /^[A-Za-z0-9.\-:[\]]+$/.test(one.httpAddress);
    return isAddress && !one.isSelf ? link(`${location.protocol}//${one.httpAddress}/cluster`, one.name) : one.name;
  }

  function change(one) {
    if (!one.nextChange) return "–";
    const { what, atMs, isAgreed } = one.nextChange;
    return [`${causes(what) || "change"} ${ago(atMs, now)} `,
      badge(isAgreed ? "agreed" : "being agreed", isAgreed ? "good" : null)];
  }

  function skew(one) {
    if (one.clockSkewMs == null) return "–";
    const text = span(one.clockSkewMs);
    return Math.abs(one.clockSkewMs) > SKEW_MS_BAD ? badge(text, "warn") : text;
  }

  function warnings(view) {
    const list = [];
    if (!view.enabled) {
      list.push(notice("This node runs without a cluster: it scrapes all of its targets. "
        + "Start nodes with --cluster.enabled to share them."));
    }
    if (view.waitsFor) list.push(notice(`Before it scrapes, this node waits for ${view.waitsFor}.`));
    return [...list, ...view.warnings.map((text) => notice(text))];
  }

  function showDrift(view) {
    if (view.drift.length === 0) return fill(drift);
    fill(drift, make("h2", {}, "Jobs whose settings differ"), view.drift.map((one) =>
      make("p", {}, make("strong", {}, one.job), one.versions.map((version) => make("span", {},
        make("br"), badge(version.isInForce ? "in force" : "owns nothing",
          version.isInForce ? "good" : "bad"),
        ` ${version.configHash || "does not have it"}: ${version.nodes.join(", ")}`)))));
  }

  async function refresh() {
    const [view, { nodes, incidents }] = await Promise.all([
      ask("/api/v1/cluster?scope=all"), ask("/api/v1/cluster/fitness"), lastHour.refresh(),
    ]);
    now = view.nowMs;
    fill(notices, incidents.map(incidentNotice), warnings(view));
    fitnessPart.hidden = nodes.length === 0;
    fitness.show(nodes, (one) => one.name, "No node answers.");
    // To the cluster, a node that has given up all targets looks as if it had left.
    const unfit = new Set(nodes.filter((one) => one.isUnfit).map((one) => one.name));
    for (const one of view.members) {
      if (one.state === "terminating" && unfit.has(one.name)) one.state = "unfit";
    }
    const alive = view.members.filter((one) => !["dead", "terminating"].includes(one.state));
    const rates = view.members.map((one) => one.samplesPerSecond).filter((one) => one != null);
    allSamples = rates.reduce((sum, one) => sum + one, 0);
    figures.show([
      ["Members", count(alive.length), view.minimumSize > 0
        ? `${view.minimumSize} wanted` : `${view.members.length - alive.length} gone`],
      ["Targets", count(view.targets), `${count(view.targetsUnscraped)} unscraped`
        + (view.targetsRefused ? `, ${count(view.targetsRefused)} for lack of room` : "")],
      ["Targets moved", count(view.moves.reduce((sum, one) => sum + one.targets, 0)),
        "in the last hour"],
      ["Cluster", view.name || "unnamed",
        view.foundedMs == null ? null : `founded ${ago(view.foundedMs, now)}`],
    ]);
    members.show(view.members, (one) => one.name, "Nobody.");
    moves.show(view.moves, (one) => one.atMs, "Nothing moved.");
    showDrift(view);
    leaver.choices(view.members.filter((one) => one.ringShare > 0).map((one) => one.name));
    return view.thisNode;
  }
  return { refresh, pause_ms: 2000 };
}

/** One cause, what it does to all nodes, and what to do about it. */
export function incidentNotice({ title, details, advice, runbook, isWarning }) {
  return notice([make("strong", {}, title), prose(`\n${details.join("\n")}\n${advice} `),
    make("a", { href: `runbooks#${runbook}` }, "Runbook")], !isWarning);
}

/** Runs a question of the reader's and shows its answer, or why there is none. */
async function answered(place, question) {
  fill(place, make("p", { class: "quiet" }, "…"));
  try {
    fill(place, await question());
  } catch (error) {
    fill(place, notice(error.message, true));
  }
}

function ownerForm() {
  const input = make("input", { type: "search", autocomplete: "off",
    placeholder: "URL, instance, key, or job=node,instance=10.0.0.1:9100" });
  const answer = make("div", { "aria-live": "polite" });
  const form = make("form", {}, make("label", { class: "wide" }, "Target", input),
    make("button", {}, "Find"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    answered(answer, async () => {
      const view = await ask(`/api/v1/cluster/owner?${new URLSearchParams({ target: input.value })}`);
      const list = table(`Targets that fit: ${count(view.matched)}`, [
        { head: "Target", class: "break", show: (one) =>
          pageLink("target", { target: one.key }, one.url) },
        { head: "Job", show: (one) => one.job },
        { head: "Owner", show: (one) => one.owner || badge("nobody", "bad") },
        { head: "Since", class: "nowrap", show: (one) => one.sinceMs == null
          ? "as long as is known"
          : `${ago(one.sinceMs, view.nowMs)}, before: ${one.before || "nobody"}` },
        { head: "Next", class: "nowrap", show: (one) => one.next
          ? `${one.next.owner || "nobody"} ${ago(one.next.fromMs, view.nowMs)}` : "–" },
        { head: "Why", class: "break", show: (one) => one.why },
      ]);
      list.show(view.owners, (one) => one.key, "None.");
      return [make("p", {}, list.ariaLabel), list];
    });
  });
  return make("div", {}, form, answer);
}

function whatIfForm() {
  const select = make("select");
  const answer = make("div", { "aria-live": "polite" });
  const button = make("button", {}, "Show");
  const form = make("form", {}, make("label", {}, "Node", select), button);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    answered(answer, async () => {
      const view = await ask(
        `/api/v1/cluster/what-if?${new URLSearchParams({ leave: select.value })}`);
      const list = table(`If ${view.leave} leaves, ${count(view.moved)} of ${count(view.targets)} `
        + `targets move and ${count(view.unowned)} are scraped by nobody.`, [
        { head: "Node", show: (one) => one.name },
        { head: "Targets now", number: true, show: (one) => count(one.before) },
        { head: "Then", number: true, show: (one) => count(one.after) },
        { head: "Difference", number: true, show: (one) => count(one.after - one.before) },
      ]);
      list.show(view.nodes, (one) => one.name, "None.");
      return [make("p", {}, list.ariaLabel), list];
    });
  });
  function choices(names) {
    const selected = select.value;
    fill(select, names.map((name) => make("option", { value: name }, name)));
    if (names.includes(selected)) select.value = selected;
    button.disabled = names.length === 0;
  }
  return { node: make("div", {}, form, answer), choices };
}
