// What happened, and why: one chapter a term, the newest first, in the words of
// the cluster's own history.

import { by, el, fold, unbroken } from "./dom.js";
import { exact, moment, seconds, sentence } from "./words.js";

const BEGINS = new Set(["switchover", "failure", "forced"]);
const CHAPTERS = 12;
// A longer entry is folded after about half as many characters.
const ENTRY_MAX = 240;

// Whether every event is listed, or only those with a summary.
let verbose = false;

// A term: who led it, from when to when nobody was open before it, and all that is told of it.
export function chapters(history) {
  const all = [];
  for (const entry of history) {
    if (all.at(-1)?.term !== entry.term) {
      // The first one may have begun before what is known.
      const told = BEGINS.has(entry.mark);
      const from = entry.at_ms - (entry.silent_ms ?? 0);
      all.push({ term: entry.term, leader: null, lost: from, opened: told ? null : entry.at_ms, how: entry.mark, entries: [] });
    }
    const chapter = all.at(-1);
    chapter.entries.push(entry);
    if (["elected", "claimed", "opened"].includes(entry.mark)) chapter.leader = entry.node;
    if (entry.mark === "opened") chapter.opened ??= entry.at_ms;
  }
  return all;
}

export const eventId = (entry) => `event-${entry.revision}-${entry.mark}`;

function line(entry, chapter, now) {
  const opening = BEGINS.has(chapter.how) && entry.at_ms <= (chapter.opened ?? now);
  const when = opening ? `+${seconds(entry.at_ms - chapter.lost)}` : moment(entry.at_ms, now);
  const grave = entry.mark === "loss" ? "grave" : null;
  return el("li", { id: eventId(entry), class: grave }, el("time", { title: exact(entry.at_ms) }, when), description(entry));
}

function description(entry) {
  const text = sentence(verbose ? entry.what : (entry.summary ?? entry.what));
  const cut = text.lastIndexOf(" ", ENTRY_MAX / 2);
  if (text.length <= ENTRY_MAX || cut < 0) return el("span", {}, unbroken(text));
  return fold(eventId(entry), unbroken(text.slice(0, cut)), unbroken(text.slice(cut)));
}

function title(chapter) {
  if (!chapter.leader) return chapter.opened ? "" : "no primary elected";
  if (!chapter.opened) return `${chapter.leader} elected`;
  return `primary ${chapter.leader}`;
}

function article(chapter, now, brief) {
  const took = BEGINS.has(chapter.how) && chapter.opened ? `writable after ${seconds(chapter.opened - chapter.lost)}` : "";
  const link = el("a", { href: `#term-${chapter.term}` }, `Term ${chapter.term}`);
  const head = el("h3", {}, link, " ", el("span", {}, unbroken(title(chapter))), el("small", {}, took));
  return el("article", { id: `term-${chapter.term}` }, head, el("ol", {}, chapter.entries.filter((e) => !brief || e.summary).map((e) => line(e, chapter, now))));
}

let all = false;

// Lists a linked term or event that the short history leaves out.
export function reveal(entry, told, now) {
  all = true;
  if (entry && !entry.summary) verbose = true;
  drawStory(told, now);
}

export function drawStory(told, now) {
  const newest = [...told].reverse();
  const shown = all ? newest : newest.slice(0, CHAPTERS);
  const more = () => {
    all = true;
    drawStory(told, now);
  };
  const rest = newest.length > shown.length && el("button", { type: "button", click: more }, `Show earlier terms (${newest.length - shown.length})`);
  const empty = newest.length === 0 && el("p", { class: "soft" }, "No events have been recorded.");
  // An older agent sends no summaries, so all of its events are listed.
  const summarized = told.some((c) => c.entries.some((e) => e.summary));
  const change = () => {
    verbose = !verbose;
    drawStory(told, now);
  };
  const toggle = summarized && el("label", { class: "verbose" }, el("input", { type: "checkbox", id: "verbose", checked: verbose, change }), "Show all events");
  const focused = document.activeElement?.id === "verbose";
  by("events").replaceChildren(...[toggle, ...shown.map((c) => article(c, now(), summarized && !verbose)), rest, empty].filter(Boolean));
  if (focused) by("verbose")?.focus({ preventScroll: true });
}
