// Shows the current configuration file and the command line flags.

import { ago, ask, fill, make, notice, table } from "./dom.js";

/** A notice if the last reload failed; `info` is the data of /api/v1/status/runtimeinfo. */
export function reloadNotice(info) {
  return info.lastReloadError && notice("The last reload failed, and the previous settings stay "
    + `in force: ${info.lastReloadError}`, true);
}

export function config(main) {
  const [notices, files] = [make("div"), make("div")];
  main.append(notices, files);
  let shownTime = null;

  async function refresh() {
    const info = await ask("/api/v1/status/runtimeinfo");
    fill(notices, reloadNotice(info), make("p", { class: "quiet" },
      `Loaded on ${info.hostname} ${ago(Date.parse(info.lastConfigTime), Date.parse(info.serverTime))}. `
      + "Secrets and comments are left out."));
    if (shownTime === info.lastConfigTime) return;
    const data = await ask("/api/v1/status/config");
    shownTime = info.lastConfigTime;
    fill(files, [data, ...data.scrapeConfigFiles].flatMap((file) =>
      [make("h2", {}, file.path), make("pre", { class: "scroll", tabindex: 0 }, file.yaml)]));
  }
  return { refresh, pause_ms: 5000 };
}

export function flags(main) {
  const list = table("Flags", [
    { head: "Flag", show: ([name]) => make("code", {}, `--${name}`) },
    { head: "Value", class: "break wide", show: ([, value]) =>
      value || make("span", { class: "quiet" }, "not set") },
  ]);
  list.classList.add("pairs");
  main.append(list);

  async function refresh() {
    const all = Object.entries(await ask("/api/v1/status/flags"));
    list.show(all.sort(([, a], [, b]) => !a - !b), ([name]) => name, "None.");
  }
  return { refresh, pause_ms: 30_000 };
}
