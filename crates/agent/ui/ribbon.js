// The ribbon of time: a band for each term in its leader's shade, a red gap
// where nobody was open for writes, and marks for what else happened.

import { by, el, keyed, labelWidth, say, set, svg } from "./dom.js";
import { clock, day, exact, lasted, sentence } from "./words.js";
import { eventId } from "./story.js";
import { SPANS, draggable, look, range, ticks, view } from "./view.js";

// Shape and word of each mark; the first ones win where two would touch.
const MARKS = {
  loss: ["M0-5L5 4H-5Z", "possible data loss"],
  failure: ["M-4-4L4 4M4-4L-4 4", "failure"],
  forced: ["M-4-4L4 4M4-4L-4 4M-6 6H6", "forced failover"],
  outage: ["M0-5V1M0 3V5", "outage"],
  switchover: ["M0-5L5 0L0 5L-5 0Z", "switchover"],
  drill: ["M-5-4H5L0 5Z", "drill"],
  paused: ["M-2.5-4V4M2.5-4V4", "paused"],
  resumed: ["M-3-4L4 0L-3 4Z", "resumed"],
  "called-off": ["M-4 0H4", "switchover canceled"],
  settings: ["M-3-3H3V3H-3Z", "settings"],
  backup: ["M0-5V1M-3-2L0 1M3-2L0 1M-4 4H4", "backup"],
  member: ["M0-2.5A2.5 2.5 0 1 1-.01-2.5Z", "member"],
  rule: ["M0-3.5V3.5", "synchronous standbys"],
};
const ORDER = Object.keys(MARKS);
const APART = 11;
const [MARK_Y, BAND_Y, BAND, AXIS_Y, HEIGHT] = [9, 19, 26, 59, 64];

const plot = svg("svg", { class: "plot", height: HEIGHT, role: "group", "aria-label": "Terms and events over time" });
const layers = ["axis", "bands", "gaps", "marks", "hand"].map((name) => svg("g", { class: name }));
const [axis, bands, gaps, marks, hand] = layers;
const pointer = svg("line", { class: "pointer", y1: 0, y2: HEIGHT });
const seen = el("p", { class: "seen" });
const spans = el("div", { class: "spans", role: "group", "aria-label": "Time range" });

export function layRibbon(now) {
  plot.append(...layers);
  hand.append(pointer);
  for (const [span, name] of SPANS) {
    spans.append(el("button", { type: "button", "data-span": span, click: () => look(span, view.end, now()) }, name));
  }
  spans.append(el("button", { type: "button", id: "now", click: () => look(view.span, null, now()) }, "now"));
  by("ribbon").append(el("div", { class: "head" }, seen, spans), el("div", { class: "gutter" }, "Terms"), plot);
  draggable(plot, now);
}

function drawAxis(from, to, x, width) {
  const { all, step } = ticks(from, to, width);
  const whole = all.filter((t) => x(t) > 24 && x(t) < width - 24);
  const word = (t) => (step >= 86_400_000 ? day(t) : clock(t, step < 60_000));
  const make = () => svg("g", {}, svg("line", { y1: BAND_Y + BAND, y2: BAND_Y + BAND + 4 }), svg("text", { y: AXIS_Y, "text-anchor": "middle" }));
  keyed(axis, whole, (t) => t, make, (node, t) => {
    set(node, "transform", `translate(${x(t).toFixed(1)} 0)`);
    say(node.lastChild, word(t));
  });
}

function drawBands(told, now, x, width, shade) {
  const until = (i) => told[i + 1]?.lost ?? now;
  const led = told.map((c, i) => ({ ...c, from: c.opened, to: until(i) })).filter((c) => c.opened && x(c.to) > 0 && x(c.from) < width);
  const make = () => svg("g", {}, svg("rect", { y: BAND_Y, height: BAND, rx: 2 }), svg("text", { y: BAND_Y + 17 }), svg("title"));
  keyed(bands, led, (c) => c.term, make, (node, c) => {
    const [left, right] = [Math.max(0, x(c.from)), Math.min(width, x(c.to))];
    const [rect, text, title] = node.children;
    set(node, "class", `band ${shade(c.leader)}`);
    set(rect, "x", left.toFixed(1));
    set(rect, "width", Math.max(0.5, right - left - 0.5).toFixed(1));
    set(text, "x", (left + 7).toFixed(1));
    const room = right - left;
    const labels = [`${c.leader ?? ""}  term ${c.term}`.trim(), c.leader, `term ${c.term}`];
    say(text, labels.find((label) => label && labelWidth(label, 12) + 12 < room) ?? "");
    say(title, `Term ${c.term}: primary ${c.leader ?? "unknown"} since ${exact(c.from)}`);
  });
  const away = told.filter((c, i) => i > 0 && x(c.opened ?? now) > 0 && x(c.lost) < width);
  keyed(gaps, away, (c) => c.term, () => svg("rect", { y: BAND_Y, height: BAND }), (node, c) => {
    set(node, "x", x(c.lost).toFixed(1));
    set(node, "width", Math.max(2, x(c.opened ?? now) - x(c.lost)).toFixed(1));
  });
}

function drawMarks(events, x, width) {
  const kept = [];
  for (const e of events.filter((e) => MARKS[e.mark]).sort((a, b) => ORDER.indexOf(a.mark) - ORDER.indexOf(b.mark))) {
    const at = x(e.at_ms);
    if (at >= 0 && at <= width && kept.every((k) => Math.abs(k.x - at) > APART)) kept.push({ ...e, x: at });
  }
  const make = (e) => {
    const about = `${MARKS[e.mark][1]}, ${exact(e.at_ms)}: ${sentence(e.summary ?? e.what)}`;
    const link = svg("a", { href: `#${e.by ? eventId(e) : `term-${e.term}`}`, class: `mark ${e.mark}`, "aria-label": about });
    link.append(svg("circle", { r: 9 }), svg("path", { d: MARKS[e.mark][0] }), svg("title", {}, about));
    return link;
  };
  kept.sort((a, b) => a.x - b.x);
  keyed(marks, kept, (e) => `${e.revision} ${e.mark} ${e.at_ms}`, make, (node, e) => set(node, "transform", `translate(${e.x.toFixed(1)} ${MARK_Y})`));
}

// Beyond `known` nobody can say who leads.
export function drawRibbon(told, drills, now, known, shade) {
  const width = plot.clientWidth;
  if (width === 0) return;
  const [from, to] = range(now());
  const x = (t) => ((t - from) / (to - from)) * width;
  drawAxis(from, to, x, width);
  drawBands(told, known, x, width, shade);
  drawMarks([...told.flatMap((c) => c.entries), ...drills], x, width);
  const at = view.at === null ? -9 : x(view.at);
  set(pointer, "x1", at.toFixed(1));
  set(pointer, "x2", at.toFixed(1));
  const past = view.end !== null;
  say(seen, view.at !== null ? exact(view.at).slice(0, 19) : past ? `${exact(from).slice(0, 16)} to ${clock(to, false)}` : `Last ${lasted(view.span)}`);
  for (const button of spans.children) set(button, "aria-pressed", button.id === "now" ? !past : Number(button.dataset.span) === view.span);
}
