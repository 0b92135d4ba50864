// Shows the cluster's members as this node knows them: their states, their shares and recent moves.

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
  const stats = cards();
  const members = table("Members, as this node knows them", [
    { head: "Node", class: "break", show: (member) => [address(member), member.isSelf ? " (this node)" : null,
      make("div", { class: "quiet" }, [member.gossipAddress, member.zone && `zone ${member.zone}`,
        member.software && `v${member.software}`].filter(Boolean).join(", "))] },
    { head: "State", show: (member) => [badge(member.state, TONES[member.state]),
      member.deadSinceMs == null ? null : make("small", { class: "quiet" },
        ` ${ago(member.deadSinceMs, now)}, by ${member.accusedBy}`)] },
    { head: "Share of samples", class: "nowrap", show: (member) =>
      member.samplesPerSecond == null || allSamples === 0 ? "–" : [make("progress",
        { max: allSamples, value: member.samplesPerSecond, "aria-label": `share of ${member.name}` }),
      percent(member.samplesPerSecond / allSamples)] },
    { head: "Targets", number: true, show: (member) => count(member.targets) },
    { head: "Samples/s, last minute", number: true, show: (member) => compact(member.samplesPerSecond) },
    { head: "Weight", number: true, show: (member) => member.weight },
    { head: "Next change", show: change },
    { head: "Last seen", class: "nowrap", show: (member) => member.isSelf ? "–" : ago(member.lastContactMs, now) },
    { head: "Clock", number: true, show: skew },
  ]);
  const fitness = table("How each node fares", [
    { head: "Node", class: "break", show: (health) => health.name },
    { head: "Fitness", show: (health) => health.isUnfit ? badge("unfit", "bad")
      : health.problems.length > 0 ? badge("fit, see above", "warn") : badge("fit", "good") },
    { head: "Lag", number: true, show: (health) => span(health.lagMs) },
    { head: "Unsent", number: true, show: (health) => compact(health.backlogSamples) },
    { head: "Targets down", number: true, show: (health) => count(health.targetsDown) },
    { head: "Sends WAL of", class: "break", show: (health) => health.adoptedLogs.join(", ") || "–" },
  ]);
  const fitnessPart = make("div", {}, make("h2", {}, "Fitness"), fitness);
  const moves = table("Changes of the last hour", [
    { head: "When", class: "nowrap", show: (move) => ago(move.atMs, now) },
    { head: "What", show: (move) => causes(move.cause) },
    { head: "Nodes", show: (move) => move.nodes.join(", ") },
    { head: "Targets moved", number: true, show: (move) => count(move.targets) },
    { head: "From → to", class: "break", show: (move) => move.flows.map((flow) =>
      `${flow.from || "nobody"} → ${flow.to || "nobody"}: ${count(flow.targets)}`).join("; ") },
  ]);
  const drift = make("div");
  const [finder, leaver] = [ownerForm(), whatIfForm()];
  const lastHour = graphs("all");
  main.append(notices, stats, lastHour, make("h2", {}, "Members"), members,
    make("p", { class: "quiet" }, "Load is levelled by samples, so a node with large targets has "
      + "fewer of them."), fitnessPart,
    make("h2", {}, "Who scrapes a target?"), finder,
    make("h2", {}, "What if a node leaves?"), leaver.node,
    make("h2", {}, "Moves of the last hour"), moves, drift);

  function address(member) {
    const isAddress = /^[A-Za-z0-9.\-:[\]]+$/.test(member.httpAddress);
    return isAddress && !member.isSelf ? link(`${location.protocol}//${member.httpAddress}/cluster`, member.name) : member.name;
  }

  function change(member) {
    if (!member.nextChange) return "–";
    const { what, atMs, isAgreed } = member.nextChange;
    return [`${causes(what) || "change"} ${ago(atMs, now)} `,
      badge(isAgreed ? "agreed" : "being agreed", isAgreed ? "good" : null)];
  }

  function skew(member) {
    if (member.clockSkewMs == null) return "–";
    const text = span(member.clockSkewMs);
    return Math.abs(member.clockSkewMs) > SKEW_MS_BAD ? badge(text, "warn") : text;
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
    fill(drift, make("h2", {}, "Jobs whose settings differ"), view.drift.map((drifted) =>
      make("p", {}, make("strong", {}, drifted.job), drifted.versions.map((version) => make("span", {},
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
    fitness.show(nodes, (health) => health.name, "No node answers.");
    // To the cluster, a node that has given up all targets looks as if it had left.
    const unfit = new Set(nodes.filter((health) => health.isUnfit).map((health) => health.name));
    for (const member of view.members) {
      if (member.state === "terminating" && unfit.has(member.name)) member.state = "unfit";
    }
    const alive = view.members.filter((member) => !["dead", "terminating"].includes(member.state));
    const rates = view.members.map((member) => member.samplesPerSecond).filter((rate) => rate != null);
    allSamples = rates.reduce((sum, rate) => sum + rate, 0);
    stats.show([
      ["Members", count(alive.length), view.minimumSize > 0
        ? `${view.minimumSize} wanted` : `${view.members.length - alive.length} gone`],
      ["Targets", count(view.targets), `${count(view.targetsUnscraped)} unscraped`
        + (view.targetsRefused ? `, ${count(view.targetsRefused)} for lack of capacity` : "")],
      ["Targets moved", count(view.moves.reduce((sum, move) => sum + move.targets, 0)),
        "in the last hour"],
      ["Cluster", view.name || "unnamed",
        view.foundedMs == null ? null : `bootstrapped ${ago(view.foundedMs, now)}`],
    ]);
    members.show(view.members, (member) => member.name, "Nobody.");
    moves.show(view.moves, (move) => move.atMs, "Nothing moved.");
    showDrift(view);
    leaver.choices(view.members.filter((member) => member.ringShare > 0).map((member) => member.name));
    return view.thisNode;
  }
  return { refresh, pause_ms: 2000 };
}

/** A notice for one incident: its cause, its effect on the nodes, and what to do about it. */
export function incidentNotice({ title, details, advice, runbook, isWarning }) {
  return notice([make("strong", {}, title), prose(`\n${details.join("\n")}\n${advice} `),
    make("a", { href: `runbooks#${runbook}` }, "Runbook")], !isWarning);
}

/** Runs a request that the user has submitted, and shows its result or its error in `place`. */
async function showResult(place, request) {
  fill(place, make("p", { class: "quiet" }, "…"));
  try {
    fill(place, await request());
  } catch (error) {
    fill(place, notice(error.message, true));
  }
}

function ownerForm() {
  const input = make("input", { type: "search", autocomplete: "off",
    placeholder: "URL, instance, key, or job=node,instance=10.0.0.1:9100" });
  const output = make("div", { "aria-live": "polite" });
  const form = make("form", {}, make("label", { class: "wide" }, "Target", input),
    make("button", {}, "Find"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    showResult(output, async () => {
      const view = await ask(`/api/v1/cluster/owner?${new URLSearchParams({ target: input.value })}`);
      const list = table(`Targets that fit: ${count(view.matched)}`, [
        { head: "Target", class: "break", show: (placement) =>
          pageLink("target", { target: placement.key }, placement.url) },
        { head: "Job", show: (placement) => placement.job },
        { head: "Owner", show: (placement) => placement.owner || badge("nobody", "bad") },
        { head: "Since", class: "nowrap", show: (placement) => placement.sinceMs == null
          ? "as long as is known"
          : `${ago(placement.sinceMs, view.nowMs)}, before: ${placement.before || "nobody"}` },
        { head: "Next", class: "nowrap", show: (placement) => placement.next
          ? `${placement.next.owner || "nobody"} ${ago(placement.next.fromMs, view.nowMs)}` : "–" },
        { head: "Why", class: "break", show: (placement) => placement.why },
      ]);
      list.show(view.owners, (placement) => placement.key, "None.");
      return [make("p", {}, list.ariaLabel), list];
    });
  });
  return make("div", {}, form, output);
}

function whatIfForm() {
  const select = make("select");
  const output = make("div", { "aria-live": "polite" });
  const button = make("button", {}, "Show");
  const form = make("form", {}, make("label", {}, "Node", select), button);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    showResult(output, async () => {
      const view = await ask(
        `/api/v1/cluster/what-if?${new URLSearchParams({ leave: select.value })}`);
      const list = table(`If ${view.leave} leaves, ${count(view.moved)} of ${count(view.targets)} `
        + `targets move and ${count(view.unowned)} are scraped by nobody.`, [
        { head: "Node", show: (member) => member.name },
        { head: "Targets now", number: true, show: (member) => count(member.before) },
        { head: "Then", number: true, show: (member) => count(member.after) },
        { head: "Difference", number: true, show: (member) => count(member.after - member.before) },
      ]);
      list.show(view.nodes, (member) => member.name, "None.");
      return [make("p", {}, list.ariaLabel), list];
    });
  });
  function choices(names) {
    const selected = select.value;
    fill(select, names.map((name) => make("option", { value: name }, name)));
    if (names.includes(selected)) select.value = selected;
    button.disabled = names.length === 0;
  }
  return { node: make("div", {}, form, output), choices };
}
