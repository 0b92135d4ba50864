// Shows the senders that push to this node.

import { ago, ask, badge, compact, count, counted, fill, make, table } from "./dom.js";

/** A section that is hidden unless the node takes pushes. */
export function pushes() {
  let now = 0;
  const senders = table("Senders that push to this node", [
    { head: "Sender", class: "break", show: (sender) =>
      [sender.address, make("div", { class: "quiet" }, sender.agent)] },
    { head: "Tenant", class: "break", show: (sender) => sender.tenant || "–" },
    { head: "Protocol", class: "nowrap", show: (sender) => sender.protocol ?? "–" },
    { head: "Samples", number: true, show: (sender) => compact(sender.samples) },
    { head: "Last push", class: "nowrap", show: (sender) => ago(sender.atMs, now) },
    { head: "Status", show: (sender) => badge(sender.status, sender.status === 204 ? "good" : "bad") },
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
    senders.show(view.senders, (sender) => [sender.address, sender.agent, sender.tenant].join("\n"),
      "Nothing was pushed in the last 15 minutes.");
  };
  return node;
}
