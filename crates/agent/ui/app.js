// The dashboard: hears one agent, keeps what it says, and draws it. Decides
// nothing, and shows nothing that no agent said.

import { follow, keys, nameActions, pause, switchover } from "./actions.js";
import { activity } from "./activity.js";
import { drawAnswers } from "./answers.js";
import { drawCharts, layCharts } from "./charts.js";
import { by, say } from "./dom.js";
import { drawLanes, layLanes } from "./lanes.js";
import { drawProxies } from "./proxies.js";
import { drawRibbon, layRibbon } from "./ribbon.js";
import { keep, loadRecorded, recall, take } from "./samples.js";
import { drawFacts } from "./servers.js";
import { chapters, drawStory, eventId, reveal } from "./story.js";
import { watch } from "./stream.js";
import { drawUpkeep, maintenance } from "./upkeep.js";
import { look, moved, pan, show, view, zoom } from "./view.js";
import { clock, names } from "./words.js";

const state = {
  agent: null, // who speaks
  home: null, // who served this page
  page: null, // which page that was
  old: false, // its agent has another one now
  from: null, // the address of whoever speaks, if it is another
  skew: 0, // the agent's clock, less ours
  status: null,
  history: [],
  whole: false, // the next history is all of it, not the news
  told: [],
  settings: null,
  drill: null,
  drills: [],
  vitals: {},
  loaded: 0, // when the agents' recorded samples were last requested
  heard: 0,
  blind: null, // since when nobody speaks
  stopped: null, // since when no writes are taken, as seen here
};

// Less than the hour of live samples that a page keeps, so that a page left open has no gap.
const RELOAD_MS = 1_800_000;

const now = () => Date.now() + state.skew;
const shade = (node) => `n${Math.max(0, state.status?.members.findIndex((m) => m.name === node) ?? 0) % 6}`;

const learn = {
  agent({ node, at_ms, page }, from) {
    state.skew = at_ms - Date.now();
    [state.agent, state.from, state.whole] = [node, from, true];
    if (from) return;
    state.home = node;
    state.loaded = 0;
    state.page ??= page;
    state.old = state.page !== page;
  },
  status(status) {
    if (!state.status) recall(status.cluster, now());
    if (status.writable) state.stopped = null;
    else if (state.status?.writable) state.stopped = now();
    state.status = status;
    for (const m of status.members) names.add(m.name);
    const others = status.members.filter((m) => m.name !== state.home && m.api);
    line.others(others.map((m) => m.api));
  },
  history(entries) {
    const first = state.told.length === 0;
    state.history = state.whole ? entries : state.history.concat(entries);
    state.whole = false;
    state.told = chapters(state.history);
    drawStory(state.told, now);
    if (first) visit();
  },
  settings: (settings) => (state.settings = settings),
  drill(drill) {
    state.drill = drill;
    if (drill && state.drills.at(-1)?.at_ms !== drill.began_ms) {
      const about = { at_ms: drill.began_ms, revision: drill.began_ms, term: state.status?.term };
      state.drills.push({ ...about, mark: "drill", what: `drill “${drill.plan}” started` });
    }
  },
  vitals(vitals) {
    state.vitals = vitals;
    if (state.status) take(vitals, state.status, now());
  },
};

let drawing = false;

function draw() {
  drawing = false;
  // After an upgrade; charts are kept, and nobody is interrupted in what they do.
  if (state.old && !by("sheet").open) return location.reload();
  drawAnswers(state, now());
  nameActions(state);
  const through = state.from ? `connected to ${state.agent} because ${state.home ?? "the original agent"} is unreachable` : `connected to ${state.agent}`;
  say(by("seen"), state.blind !== null ? `last update at ${clock(state.heard)}` : state.agent ? through : "connecting");
  if (!state.status) return;
  say(by("cluster"), state.status.cluster);
  drawUpkeep(state.status);
  drawProxies(state.status);
  drawLanes(state.status, shade);
  drawRibbon(state.told, state.drills, now, state.blind ?? now(), shade);
  drawCharts(state.told, now, shade);
  drawFacts(state);
  follow(state);
}

// Many events make one picture; a hidden page still keeps its title.
function redraw() {
  if (drawing) return;
  drawing = true;
  if (document.hidden) setTimeout(draw, 200);
  else requestAnimationFrame(draw);
}

// Each term and each event has an address: `#term-7` shows how term 7 began.
function visit() {
  const id = location.hash.slice(1);
  const chapter = state.told.find((c) => `term-${c.term}` === id);
  const entry = state.history.find((e) => eventId(e) === id);
  if (chapter) show(chapter.lost, chapter.opened ?? now(), now());
  else if (entry) show(entry.at_ms - 5000, entry.at_ms + 5000, now());
  if ((chapter || entry) && !by(id)) reveal(entry, state.told, now);
  for (const old of document.querySelectorAll(".chosen")) old.classList.remove("chosen");
  const chosen = id && by(id);
  if (!chosen) return;
  chosen.classList.add("chosen");
  // Within its own frame: the page itself stays where the reader has put it.
  by("events").scrollTop += chosen.getBoundingClientRect().top - by("events").getBoundingClientRect().top;
}

function go(hash) {
  history.pushState(null, "", hash);
  visit();
}

function turn(by_terms) {
  const middle = view.end === null ? now() : view.end - view.span / 2;
  const at = state.told.findLastIndex((c) => c.lost <= middle + 1);
  const chapter = state.told[at + by_terms];
  if (chapter) go(`#term-${chapter.term}`);
}

const KEYS = {
  a: () => activity(state),
  s: () => switchover(state),
  p: () => pause(state),
  m: () => maintenance(state),
  ArrowLeft: () => pan(-view.span / 5, now()),
  ArrowRight: () => pan(view.span / 5, now()),
  "+": () => zoom(0.5, now()),
  "=": () => zoom(0.5, now()),
  "-": () => zoom(2, now()),
  n: () => look(view.span, null, now()),
  "[": () => turn(-1),
  "]": () => turn(1),
  "?": keys,
};

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || by("sheet").open || !KEYS[event.key]) return;
  if (!state.status && event.key !== "?") return;
  event.preventDefault();
  KEYS[event.key]();
});
by("activity").addEventListener("click", () => state.status && activity(state));
by("switchover").addEventListener("click", () => state.status && switchover(state));
by("pause").addEventListener("click", () => state.status && pause(state));
by("maintain").addEventListener("click", () => state.status && maintenance(state));
by("keys").addEventListener("click", keys);
addEventListener("popstate", visit);
document.addEventListener("click", (event) => {
  const hash = event.target.closest("a")?.getAttribute("href");
  if (!hash?.startsWith("#")) return;
  event.preventDefault();
  go(hash);
});
addEventListener("resize", redraw);
addEventListener("pagehide", () => state.status && keep(state.status.cluster));

layLanes(redraw);
layRibbon(now);
layCharts(now);
moved(redraw);

const line = watch({
  heard(name, content, from) {
    [state.blind, state.heard] = [null, now()];
    learn[name](content, from);
    if (!from && state.status && name !== "agent" && now() - state.loaded > RELOAD_MS) {
      state.loaded = now();
      loadRecorded(state.home, state.status.members, now, redraw);
    }
    redraw();
  },
  lost() {
    state.blind ??= state.heard || now();
    redraw();
  },
});

// Seconds are counted while somebody waits for writes; else events set the pace.
setInterval(() => (state.blind !== null || (state.status && !state.status.writable)) && redraw(), 100);
