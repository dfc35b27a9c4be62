// Where every server is: a lane for each member. Clients come in from the left,
// the leader stands in the middle, and its stream runs to each standby: the
// thicker, the more WAL flows; the longer, the more the standby lags.

import { isHeard } from "./answers.js";
import { by, calm, el, keyed, labelWidth, say, set, svg } from "./dom.js";
import { bytes, count, lasted } from "./words.js";
import { row } from "./samples.js";

const LANE = 58;
// The extra line for names that do not fit beside the diagram.
const NAME_LINE = 22;
const SCALE = 22;
const AWAY = new Set(["unreachable", "stopped", "quarantined"]);
const SHAPES = {
  leader: "M0-12L12 0L0 12L-12 0Z",
  standby: "M0-9A9 9 0 1 1-.01-9Z",
  witness: "M0-9L9 7H-9Z",
  "wal-witness": "M0-9L9 7H-9Z",
};
const WORDS = { leader: "primary", standby: "standby", witness: "witness", "wal-witness": "WAL witness" };

export function roleName(m, s) {
  if (s.source && m.role === "leader") return "standby leader";
  return s.rds && m.role === "standby" ? "read replica" : (WORDS[m.role] ?? m.role);
}

const field = svg("svg", { class: "field", "aria-hidden": true });
const layers = ["scale", "streams", "servers"].map((name) => svg("g", { class: name }));
const [scale, streams, servers] = layers;
const inflow = svg("g", { class: "inflow" }, svg("path", { class: "bed" }), svg("path", { class: "flow" }), svg("path", { class: "stop" }), svg("text", { x: 2 }));
const list = el("ul", { class: "members" });
// Where each member stands, and where it is going.
const places = new Map();
let middle = { lane: 0, x: 0 };
let running = false;
let nameLine = 0;

// Pixels are few and lag has no end: each doubling takes as much room.
const reach = (lag) => Math.min(1, Math.log2(1 + lag / 65_536) / 14);
const thickness = (bytes_a_second) => 1.5 + Math.min(9, Math.log2(1 + (bytes_a_second ?? 0) / 4096) * 0.75);
// The leader's server knows best; what agents report of each other is a moment older.
const behind = (m) => row(null)?.lag[m.name] ?? m.lag_bytes;
const y = (lane) => lane * (LANE + nameLine) + nameLine + LANE / 2;

export function layLanes(redraw) {
  layers[1].append(inflow);
  field.append(...layers);
  by("lanes").append(list, field);
  new ResizeObserver(redraw).observe(field);
}

function does(m, s) {
  if (m.role === "leader" && s.phase === "elected") return "being promoted";
  if (m.role === "leader" && m.state === "running") return s.writable ? "writable" : "not writable";
  if (m.role === "witness" && m.state === "running") return "voting";
  return m.state.replace("-", " ");
}

// The two lines on the right: the figure that matters for this member, and its part in a commit.
function figures(m, s, now) {
  if (m.role === "leader") {
    const of = now?.of[m.name];
    if (!of) return ["", m.postgres];
    const flow = of.commits === null ? "" : `${count(of.commits)} commits/s, ${bytes(of.wal_bytes ?? 0)}/s of WAL`;
    return [flow, `${of.sessions} ${of.sessions === 1 ? "session" : "sessions"}`];
  }
  if (m.role === "witness") return ["stores no data", "votes in elections"];
  const late = m.replay_lag_ms > 100 ? `, ${lasted(m.replay_lag_ms)}` : "";
  const lag = AWAY.has(m.state) || behind(m) === null ? "lag unknown" : `${bytes(behind(m))}${late} behind`;
  if (s.rds) return [lag, ""];
  const named = AWAY.has(m.state) ? "listed as synchronous" : "synchronous";
  const part = m.sync ? named : m.standing === "voter" ? "asynchronous" : `membership: ${m.standing}`;
  return [lag, s.outlook.successor === m.name ? `${part}, failover candidate` : part];
}

function drawText(s, now) {
  const make = () => el("li", {}, el("div", { class: "who" }, el("b"), el("span"), el("small")), el("div", { class: "how" }, el("span"), el("small")));
  keyed(list, s.members, (m) => m.name, make, (li, m) => {
    const [who, how] = li.children;
    set(li, "class", AWAY.has(m.state) ? "away" : m.role);
    say(who.children[0], m.name);
    set(who.children[0], "title", m.name);
    say(who.children[1], roleName(m, s));
    say(who.children[2], does(m, s));
    figures(m, s, now).forEach((text, i) => say(how.children[i], text));
  });
  // A newcomer is appended, and the marks beside the rows are drawn in the members' order.
  const rows = s.members.map((m) => list.kept.get(m.name));
  if (rows.some((li, i) => list.children[i] !== li)) list.append(...rows);
}

// A lane has a fixed height, so text of any length goes below the diagram.
function drawNotes(s) {
  const text = (m) => [m.progress, m.trouble, m.note].filter(Boolean).join("; ");
  const make = (m) => el("li", {}, el("b", {}, m.name), " ", el("span"));
  keyed(by("notes"), s.members.filter(text), (m) => m.name, make, (li, m) => say(li.lastChild, text(m)));
}

function target(m, width) {
  const from = Math.round(width * 0.42);
  const near = from + Math.max(34, width * 0.17);
  if (m.role === "leader") return from;
  if (m.role === "witness") return near;
  // Beyond the scale: how far is not known.
  if (AWAY.has(m.state)) return width - 12;
  return near + (width - 56 - near) * reach(behind(m) ?? 0);
}

function drawScale(width, height) {
  by("lanes").classList.toggle("scaled", width >= 420);
  const marks = width < 420 ? [] : [[0, "no lag"], [1 << 20, "1 MB"], [1 << 25, "32 MB"], [1 << 30, "1 GB"]];
  keyed(scale, marks, ([lag]) => lag, () => svg("g", {}, svg("line", { y1: 0 }), svg("text", { "text-anchor": "middle" })), (g, [lag, word]) => {
    set(g, "transform", `translate(${target({ role: "standby", state: "streaming", lag_bytes: lag }, width).toFixed(1)} 0)`);
    set(g.firstChild, "y2", height - SCALE + 4);
    set(g.lastChild, "y", height - 5);
    say(g.lastChild, word);
  });
}

function drawServers(s, width, shade) {
  const make = (m) => {
    places.set(m.name, { x: target(m, width) });
    return svg("g", {}, svg("path"), svg("circle", { r: 3 }), svg("path", { d: "M-5-5L5 5M5-5L-5 5" }));
  };
  keyed(servers, s.members, (m) => m.name, make, (g, m) => {
    set(g, "class", `server ${m.role} ${AWAY.has(m.state) ? "away" : ""} ${m.sync ? "sync" : ""} ${shade(m.name)}`);
    set(g.firstChild, "d", SHAPES[m.role] ?? SHAPES.standby);
    Object.assign(places.get(m.name), { to: target(m, width), lane: s.members.indexOf(m) });
  });
  const leader = s.members.findIndex((m) => m.role === "leader");
  if (leader >= 0) middle.lane = leader;
  middle.x = target({ role: "leader" }, width);
}

// What moves is a thinner line within its bed.
function widen(g, width) {
  set(g.children[0], "stroke-width", width.toFixed(1));
  set(g.children[1], "stroke-width", Math.max(1, width * 0.34).toFixed(1));
}

function drawStreams(s, now) {
  const led = s.members.some((m) => m.role === "leader" && !AWAY.has(m.state));
  const fed = led ? s.members.filter((m) => m.role !== "leader" && !AWAY.has(m.state)) : [];
  const wal = now?.of[now.leader]?.wal_bytes;
  const make = () => svg("g", {}, svg("path", { class: "bed" }), svg("path", { class: "flow" }));
  keyed(streams, fed, (m) => m.name, make, (g, m) => {
    const votes = m.role === "witness";
    set(g, "class", `stream ${votes ? "votes" : m.state} ${wal > 0 ? "moving" : ""}`);
    widen(g, votes ? 1 : thickness(wal));
  });
  // Commits that write nothing are mostly Tanist's own questions.
  const state = s.writable ? (wal > 0 ? "moving" : "") : isHeard(s) ? "stopped" : "unknown";
  set(inflow, "class", `inflow ${state}`);
  widen(inflow, thickness(wal));
  say(inflow.lastChild, { stopped: "no writes", unknown: "unknown" }[state] ?? "writes");
}

// Puts everything where it stands now; goes on until all are where they belong.
function frame() {
  running = false;
  const own = middle.x;
  for (const [name, place] of places) {
    const g = servers.kept.get(name);
    if (!g) {
      places.delete(name);
      continue;
    }
    const left = place.to - place.x;
    place.x = calm.matches || Math.abs(left) < 0.6 ? place.to : place.x + left * 0.16;
    running ||= place.x !== place.to;
    set(g, "transform", `translate(${place.x.toFixed(1)} ${y(place.lane)})`);
    const stream = streams.kept?.get(name);
    if (!stream) continue;
    const [bend, from, to] = [own + 12 + Math.max(16, (place.x - own) * 0.4), y(middle.lane), y(place.lane)];
    const d = `M${own + 12} ${from}C${bend} ${from} ${own + 14} ${to} ${bend + 8} ${to}H${Math.max(bend + 8, place.x - 11).toFixed(1)}`;
    for (const path of stream.children) set(path, "d", d);
  }
  const line = `M0 ${y(middle.lane)}H${own - 14}`;
  for (const path of [...inflow.children].slice(0, 2)) set(path, "d", line);
  set(inflow.children[2], "d", `M${own - 14} ${y(middle.lane) - 11}v22`);
  set(inflow.lastChild, "y", y(middle.lane) - 10);
  if (running) requestAnimationFrame(frame);
}

// Widens the first column for the longest name or, on a narrow screen, gives names a line of their own.
function fitNames(s) {
  const lanes = by("lanes");
  const phone = matchMedia("(max-width: 720px)").matches;
  const needed = Math.max(...s.members.map((m) => (phone ? labelWidth(m.name, 13) : labelWidth(m.name, 15) + labelWidth(roleName(m, s), 13) + 20)));
  const usual = phone ? 92 : 210;
  const stacked = needed > Math.max(usual, lanes.clientWidth - 700);
  nameLine = stacked ? NAME_LINE : 0;
  lanes.classList.toggle("stacked", stacked);
  lanes.style.setProperty("--who", `${stacked ? usual : Math.max(usual, needed)}px`);
}

export function drawLanes(s, shade) {
  if (s) fitNames(s);
  const width = field.clientWidth;
  if (!s || width === 0) return;
  const now = row(null);
  const height = s.members.length * (LANE + nameLine) + SCALE;
  set(field, "height", height);
  drawText(s, now);
  drawNotes(s);
  drawScale(width, height);
  drawServers(s, width, shade);
  drawStreams(s, now);
  if (!running) frame();
}
