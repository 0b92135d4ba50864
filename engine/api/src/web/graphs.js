// Draws the stats of the last hour as small graphs.

import { ago, arrange, ask, compact, fill, make, missing, size, span } from "./dom.js";

const SVG = "http://www.w3.org/2000/svg";
const [WIDTH, HEIGHT] = [240, 50];
const HOUR_MS = 3_600_000;
/** How long after its timestamp a point becomes available. */
const POINT_DELAY_MS = 500;
/** A process that has just started gets an axis of this length. */
const AXIS_MS_MIN = 300_000;

/** `scope` is `self` or `all`. The element's `refresh` asks only if there may be a new point. */
export function graphs(scope) {
  const [notices, list] = [make("div"), make("div", { class: "graphs" })];
  const note = make("p", { class: "quiet" });
  const node = make("div", {}, notices, list, note);
  let [known, dueAt] = [new Map(), 0];

  node.refresh = async () => {
    if (performance.now() < dueAt) return;
    const view = await ask(`/api/v1/history?scope=${scope}`);
    dueAt = performance.now() + view.stepMs - (view.nowMs - POINT_DELAY_MS) % view.stepMs;
    const endpoints = new Set(view.points.flatMap((point) => point.lagsMs.map(([name]) => name)));
    const all = [
      ["Samples per second", compact, (point) => point.samplesPerSecond],
      ["Series", compact, (point) => point.series],
      ["Targets down", compact, (point) => point.targetsDown],
      ["Resident memory", size, (point) => point.memoryBytes],
      ...[...endpoints].sort().map((name) => [`Lag of ${name}`, span,
        (point) => point.lagsMs.find(([other]) => other === name)?.[1]]),
    ];
    known = new Map(all.map(([head, format, read]) => {
      const chart = known.get(head) || graph(head, format);
      const points = view.points.map((point) => [point.atMs, read(point)]);
      chart.show(points.filter(([, value]) => value != null), view);
      return [head, chart];
    }));
    arrange(list, [...known.values()]);
    fill(notices, missing(view, "these graphs"));
    const late = view.nodes.filter((member) => member.sinceMs > view.points[0]?.atMs + 4 * view.stepMs);
    fill(note, late.map((member) => `${member.name} counts from ${ago(member.sinceMs, view.nowMs)}. `));
    note.hidden = late.length === 0;
  };
  return node;
}

function shape(tag, attributes) {
  const node = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  return node;
}

/** One graph, from zero up. Pointing at it shows the value at that time. */
function graph(head, format) {
  const [area, line] = ["area", "line"].map((name) => shape("path", { class: name }));
  const picture = shape("svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" });
  picture.append(area, line);
  const [value, axis] = [make("strong"), make("small")];
  const node = make("figure", { class: "card" },
    make("figcaption", {}, make("span", { title: head }, head), value), picture, axis);
  let [points, from, now] = [[], 0, 0];

  const showLast = () => fill(value, points.length > 0 ? format(points.at(-1)[1]) : "–");
  picture.addEventListener("pointerleave", showLast);
  picture.addEventListener("pointermove", (event) => {
    const box = picture.getBoundingClientRect();
    const at = from + (now - from) * (event.clientX - box.left) / box.width;
    const point = points.find(([ms]) => ms >= at) || points.at(-1);
    if (point) fill(value, `${format(point[1])}, ${ago(point[0], now)}`);
  });

  node.show = (all, { nowMs, stepMs, points: [first] }) => {
    const minutes = Math.ceil((nowMs - (first?.atMs ?? nowMs)) / 60_000);
    const length = Math.min(HOUR_MS, Math.max(AXIS_MS_MIN, minutes * 60_000));
    [points, from, now] = [all, nowMs - length, nowMs];
    const most = Math.max(0, ...points.map(([, value]) => value));
    const x = (ms) => (WIDTH * (ms - from) / length).toFixed(1);
    const y = (value) => (HEIGHT - 2 - (HEIGHT - 4) * value / (most || 1)).toFixed(1);
    // A missing point breaks the line.
    const parts = [];
    points.forEach((point, index) => {
      if (point[0] - points[index - 1]?.[0] <= stepMs) parts.at(-1).push(point);
      else parts.push([point]);
    });
    const path = (part) => `M${[part[0], ...part].map(([ms, value]) => `${x(ms)} ${y(value)}`).join("L")}`;
    line.setAttribute("d", parts.map(path).join(""));
    area.setAttribute("d",
      parts.map((part) => `${path(part)}V${HEIGHT}H${x(part[0][0])}Z`).join(""));
    const highest = points.length > 0 ? `peak ${format(most)}` : "no point yet";
    picture.setAttribute("aria-label", `${head} in the last ${span(length)}: ${highest}`);
    fill(axis, make("span", {}, `last ${span(length)}`), make("span", {}, highest));
    showLast();
  };
  return node;
}
