// What happened, and why: one chapter a term, the newest first, in the words of
// the cluster's own history.

import { by, el } from "./dom.js";
import { exact, moment, seconds, sentence } from "./words.js";

const BEGINS = new Set(["switchover", "failure", "forced"]);
const CHAPTERS = 12;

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
  return el("li", { id: eventId(entry), class: grave }, el("time", { title: exact(entry.at_ms) }, when), el("span", {}, sentence(entry.what)));
}

function title(chapter) {
  if (!chapter.leader) return "a leader is being chosen";
  if (!chapter.opened) return `${chapter.leader} is elected and opens`;
  return `${chapter.leader} leads`;
}

function article(chapter, now) {
  const took = BEGINS.has(chapter.how) && chapter.opened ? `open after ${seconds(chapter.opened - chapter.lost)}` : "";
  const link = el("a", { href: `#term-${chapter.term}` }, `Term ${chapter.term}`);
  const head = el("h3", {}, link, ` ${title(chapter)}`, el("small", {}, took));
  return el("article", { id: `term-${chapter.term}` }, head, el("ol", {}, chapter.entries.map((e) => line(e, chapter, now))));
}

let all = false;

export function drawStory(told, now) {
  const newest = [...told].reverse();
  const shown = all ? newest : newest.slice(0, CHAPTERS);
  const more = () => {
    all = true;
    drawStory(told, now);
  };
  const rest = newest.length > shown.length && el("button", { type: "button", click: more }, `${newest.length - shown.length} earlier terms`);
  const empty = newest.length === 0 && el("p", { class: "soft" }, "Nothing has happened yet.");
  by("story").replaceChildren(...[...shown.map((c) => article(c, now())), rest, empty].filter(Boolean));
}
