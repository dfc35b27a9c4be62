// How it is doing: small charts over the ribbon's stretch of time. The figure
// beside each is that of now, or of the moment under the pointer.

import { by, el, keyed, say, set, svg } from "./dom.js";
import { bytes, count } from "./words.js";
import { draggable, range, view } from "./view.js";
import { allRows, row } from "./samples.js";

const HEIGHT = 46;
const TOP = 8;
// Rows are a second apart; a longer pause is a hole, not a line.
const HOLE_MS = 3500;
// Recorded rows are `step` apart.
const hole = (r) => Math.max(HOLE_MS, 1.6 * (r.step ?? 0));

const sum = (r, name) => {
  const all = Object.values(r.of).map((o) => o[name]).filter((v) => v !== null && v !== undefined);
  return all.length ? all.reduce((a, b) => a + b, 0) : null;
};
const a_second = (write) => (n) => `${write(n)}/s`;

const CHARTS = [
  { name: "Commits", about: "on the primary", of: (r) => ({ "": r.of[r.leader]?.commits }), write: a_second(count), least: 10 },
  { name: "Rows read", about: "on all servers", of: (r) => ({ "": sum(r, "rows_read") }), write: a_second(count), least: 10 },
  { name: "WAL written", about: "by the primary", of: (r) => ({ "": r.of[r.leader]?.wal_bytes }), write: a_second(bytes), least: 1024 },
  { name: "Commit wait", about: "until the required synchronous standbys have flushed the WAL", of: (r) => ({ "": r.wait }), write: (ms) => `${count(ms)} ms`, least: 2 },
  { name: "Replay lag", about: "of each standby", legend: true, of: (r) => r.lag, write: bytes, least: 1024 },
  { name: "Sessions", about: "on all servers", of: (r) => ({ "": sum(r, "sessions") }), write: count, least: 5 },
];

export function layCharts(now) {
  for (const chart of CHARTS) {
    chart.plot = svg("svg", { class: "plot", height: HEIGHT, role: "img" });
    chart.layers = ["gaps", "grid", "lines", "hand", "gaps outages"].map((name) => svg("g", { class: name }));
    chart.plot.append(...chart.layers);
    chart.top = el("small", { class: "top" });
    chart.layers[1].append(svg("line", { x1: 0, x2: "100%", y1: TOP, y2: TOP }), svg("line", { x1: 0, x2: "100%", y1: HEIGHT - 0.5, y2: HEIGHT - 0.5, class: "base" }));
    chart.pointer = svg("line", { class: "pointer", y1: 0, y2: HEIGHT });
    chart.layers[3].append(chart.pointer);
    chart.values = el("div", { class: chart.legend ? "values legend" : "values" });
    const gutter = el("div", { class: "gutter", title: chart.about }, el("h3", {}, chart.name), chart.top, !chart.legend && chart.values);
    by("charts").append(el("div", { class: "chart" }, gutter, chart.plot, chart.legend && chart.values));
    draggable(chart.plot, now);
  }
}

// 1, 2 or 5 times a power of ten, of 1024 for bytes: a scale that stands still while figures tremble.
function ceiling(most, write) {
  let unit = 1;
  const base = write(1).includes("B") ? 1024 : 10;
  while (unit * base <= most) unit *= base;
  const steps = base === 10 ? [1, 2, 5, 10] : [1, 2, 5, 10, 20, 50, 100, 200, 500, 1024];
  return unit * steps.find((s) => s * unit >= most);
}

// The path of one line; with `floor` closed, to be filled.
function path(points, x, y, floor) {
  let d = "";
  let first = null;
  points.forEach(([at, value, reach], i) => {
    const begins = i === 0 || at - points[i - 1][0] > Math.max(reach, points[i - 1][2]);
    if (begins && first !== null && floor) d += `V${floor}H${first}Z`;
    if (begins) first = x(at).toFixed(1);
    d += `${begins ? "M" : "L"}${x(at).toFixed(1)} ${y(value).toFixed(1)}${begins ? "h0" : ""}`;
  });
  return d && floor ? `${d}V${floor}H${first}Z` : d;
}

function drawOne(chart, seen, told, now, shade) {
  const width = chart.plot.clientWidth;
  if (width === 0) return;
  const [from, to] = range(now());
  const x = (t) => ((t - from) / (to - from)) * width;
  const lines = new Map();
  for (const r of seen) {
    for (const [node, value] of Object.entries(chart.of(r))) {
      if (value === null || value === undefined) continue;
      if (!lines.has(node)) lines.set(node, []);
      lines.get(node).push([r.at, value, hole(r)]);
    }
  }
  const most = [...lines.values()].flat().reduce((peak, [, value]) => Math.max(peak, value), chart.least);
  chart.drawn = [...lines.keys()];
  const top = ceiling(most, chart.write);
  const y = (value) => HEIGHT - 1 - (value / top) * (HEIGHT - 1 - TOP);
  say(chart.top, lines.size ? chart.write(top) : "");
  const make = () => svg("g", {}, svg("path", { class: "area" }), svg("path", { class: "line" }));
  keyed(chart.layers[2], lines, ([node]) => node, make, (g, [node, points]) => {
    set(g, "class", node ? shade(node) : "only");
    set(g.firstChild, "d", node ? "" : path(points, x, y, HEIGHT - 1));
    set(g.lastChild, "d", path(points, x, y));
  });
  drawTerms(chart.layers[0], told, now(), x, width);
  drawOutages(chart.layers[4], seen, x);
  const at = view.at === null ? -9 : x(view.at);
  set(chart.pointer, "x1", at.toFixed(1));
  set(chart.pointer, "x2", at.toFixed(1));
}

// Each change of leaders goes through all charts, as wide as it took.
function drawTerms(layer, told, now, x, width) {
  const inside = told.filter((c, i) => i > 0 && x(c.opened ?? now) > 0 && x(c.lost) < width);
  keyed(layer, inside, (c) => c.term, () => svg("rect", { y: 0, height: HEIGHT }), (node, c) => {
    set(node, "x", x(c.lost).toFixed(1));
    set(node, "width", Math.max(1, x(c.opened ?? now) - x(c.lost)).toFixed(1));
  });
}

// Downtime that the samples show, with or without a change of primary. Never too narrow to see.
function drawOutages(layer, seen, x) {
  const spans = [];
  for (const r of seen.filter((r) => r.down)) {
    const [half, last] = [(r.step ?? 1000) / 2, spans.at(-1)];
    if (last && r.at - half <= last.to + 500) last.to = Math.max(last.to, r.at + half);
    else spans.push({ from: r.at - half, to: r.at + half });
  }
  keyed(layer, spans, (s) => s.from, () => svg("rect", { y: 0, height: HEIGHT }, svg("title", {}, "Not writable in this interval")), (node, s) => {
    set(node, "x", x(s.from).toFixed(1));
    set(node, "width", Math.max(2, x(s.to) - x(s.from)).toFixed(1));
  });
}

function drawValues(chart, shade) {
  const now = row(view.at);
  const values = Object.entries(now ? chart.of(now) : {}).filter(([, value]) => value !== null && value !== undefined);
  const make = ([node]) => {
    const key = node && svg("svg", { class: `key ${shade(node)}`, width: 16, height: 6, "aria-hidden": true }, svg("path", { class: "line", d: "M0 3H16" }));
    return el("p", {}, key || null, node && el("span", { class: "soft" }, node), el("b", {}));
  };
  // The legend names every line in view, including those without a value at this moment.
  const listed = new Map([...(chart.drawn ?? []).map((node) => [node, null]), ...values]);
  keyed(chart.values, listed.size ? listed : [["", null]], ([node]) => node, make, (p, [, value]) => {
    say(p.lastChild, value === null ? "–" : chart.write(value));
  });
  set(chart.plot, "aria-label", `${chart.name} ${chart.about}: ${values.map(([node, value]) => `${node} ${chart.write(value)}`).join(", ") || "no data"}`);
}

export function drawCharts(told, now, shade) {
  const [from, to] = range(now());
  const seen = allRows().filter((r) => r.at >= from - hole(r) && r.at <= to + hole(r));
  for (const chart of CHARTS) {
    drawOne(chart, seen, told, now, shade);
    drawValues(chart, shade);
  }
}
