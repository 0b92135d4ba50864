// Takes the senders that push to this node, and shows them.

import { ago, ask, badge, compact, count, counted, fill, make, table } from "./dom.js";

/** A section that is hidden unless the node takes pushes. */
export function pushes() {
  let now = 0;
  const senders = table("Senders that push to this node", [
    { head: "Sender", class: "break", show: (one) =>
      [one.address, make("div", { class: "quiet" }, one.agent)] },
    { head: "Tenant", class: "break", show: (one) => one.tenant || "–" },
    { head: "Protocol", class: "nowrap", show: (one) => one.protocol ?? "–" },
    { head: "Samples", number: true, show: (one) => compact(one.samples) },
    { head: "Last push", class: "nowrap", show: (one) => ago(one.atMs, now) },
    { head: "Status", show: (one) => badge(one.status, one.status === 204 ? "good" : "bad") },
    { head: "Last error", class: "error", show: ({ lastError: error, status }) => error
      && make("span", { class: status === 204 ? "quiet" : "" }, `${ago(error.atMs, now)}: ${error.text}`) },
  ]);
  const summary = make("p", { class: "quiet" });
  const node = make("div", { hidden: true, id: "pushes" },
    make("h2", {}, "Pushed samples"), summary, senders);
  node.refresh = async () => {
    const view = await ask("/api/v1/pushes");
    node.hidden = !view.enabled;
    if (!view.enabled) return;
    now = view.nowMs;
    fill(summary, `${compact(view.samples)} samples since the start. Lately `
      + `${counted(view.senderCount, "sender")} pushed ${count(view.series)} series.`,
    view.senderCount > view.senders.length ? " Those that fail and the largest are shown." : null);
    senders.show(view.senders, (one) => [one.address, one.agent, one.tenant].join("\n"),
      "Nothing was pushed in the last 15 minutes.");
  };
  return node;
}
