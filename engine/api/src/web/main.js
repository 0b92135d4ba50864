// Builds the page that the URL names, and refreshes it while it is visible.

import { cardinality } from "./cardinality.js";
import { cluster } from "./cluster.js";
import { configs } from "./configs.js";
import { discovery } from "./discovery.js";
import { make } from "./dom.js";
import { explain } from "./explain.js";
import { overview } from "./overview.js";
import { runbooks } from "./runbooks.js";
import { config, flags } from "./status.js";
import { target } from "./target.js";
import { targets } from "./targets.js";

const pages = {
  "/cluster": ["Cluster", cluster], "/targets": ["Targets", targets],
  "/target": ["Target", target], "/cardinality": ["Series", cardinality],
  "/explain": ["Why is my series not there?", explain],
  "/service-discovery": ["Service discovery", discovery],
  "/configs": ["Stored configurations", configs], "/config": ["Configuration file", config],
  "/flags": ["Flags", flags], "/runbooks": ["Runbooks", runbooks],
};
const [title, build] = pages[location.pathname.replace(/.*\//, "/")] || ["Overview", overview];
const main = document.getElementById("main");
const live = document.getElementById("live");

document.title = `${title} · ringscrape`;
for (const link of document.querySelectorAll("header nav a")) {
  if (link.pathname === location.pathname) link.setAttribute("aria-current", "page");
}
main.replaceChildren(make("h1", {}, title));

let timer = null;
let isAsking = false;
let isWanted = false;
let failures = 0;

/** Refreshes now, and again after the page's pause. At most one refresh runs at a time. */
async function refresh() {
  clearTimeout(timer);
  if (isAsking) {
    isWanted = true;
    return;
  }
  isAsking = true;
  try {
    const node = await page.refresh();
    failures = 0;
    say(true, "live");
    if (node) document.getElementById("node").textContent = node;
  } catch (error) {
    failures += 1;
    say(false, `no response: ${error.message}`);
  }
  isAsking = false;
  const pause = isWanted ? 0 : page.pause_ms * Math.min(8, 2 ** failures);
  isWanted = false;
  if (!document.hidden) timer = setTimeout(refresh, pause);
}

function say(isLive, text) {
  if (live.textContent !== text) live.textContent = text;
  live.classList.toggle("off", !isLive);
}

const page = build(main, refresh);
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) refresh();
});
refresh();
