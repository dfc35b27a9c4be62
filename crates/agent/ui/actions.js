// What may be done from here: each action says first what will happen, what it
// costs and what could stop it, asks once, and then shows its steps as they pass.

import { by, el, keyed, say } from "./dom.js";
import { answers, button, buttons, close, open, refusal } from "./sheet.js";
import { exact, seconds, sentence } from "./words.js";

const NO_ANSWER = { what: "The agent did not answer, so whether it was done is not known", do: "Look at the first line of the page before trying again" };
const HEADERS = { "content-type": "application/json", "x-tanist": "dashboard" };

export async function ask(method, path, body) {
  const sent = { method, headers: HEADERS, body: method === "GET" ? undefined : JSON.stringify(body ?? null) };
  const answer = await fetch(path, sent).catch(() => null);
  const said = await answer?.json().catch(() => null);
  if (!answer || !said) throw NO_ANSWER;
  if (!answer.ok) throw said;
  return said;
}

// Goes on with `then` if this browser may change something, and asks for the token once if not.
export async function allowed(state, then) {
  if (state.from) return elsewhere(state);
  const session = await ask("GET", "/v1/session").catch(() => null);
  if (session?.until_ms) return then();
  const token = el("input", { type: "password", id: "token", autocomplete: "current-password", required: true, spellcheck: "false" });
  const wrong = el("div");
  const submit = async (event) => {
    event.preventDefault();
    try {
      await ask("POST", "/v1/session", { token: token.value });
      then();
    } catch (problem) {
      wrong.replaceChildren(refusal(problem));
      token.select();
    }
  };
  const where = "Whoever changes the cluster needs its token: the content of the file that token_file names in every host’s configuration. This browser keeps no copy, only leave for twelve hours.";
  open(
    "The cluster’s token",
    el("p", {}, where),
    el("form", { submit }, el("label", { for: "token" }, "Token"), token, wrong, buttons(el("button", { type: "submit", class: "first" }, "Go on"), button("Cancel", close))),
  );
  token.focus();
}

function elsewhere(state) {
  const text = `The agent that served this page does not answer. You see the cluster through ${state.agent}, and what you want to change must be asked there.`;
  open("Ask another agent", el("p", {}, text), buttons(el("a", { class: "button first", href: `${location.protocol}//${state.from}/` }, `Open ${state.agent}’s dashboard`), button("Cancel", close)));
}

// The action whose steps are being shown.
let running = null;

export function begin(title, state, over) {
  const steps = el("ol", { class: "steps", "aria-live": "polite" });
  const waits = el("p", { class: "soft" });
  running = { since: Math.max(0, ...state.history.map((e) => e.revision)), steps, waits, over, began: null };
  open(title, steps, waits, buttons(button("Close", close, { id: "done" })));
}

// It was refused: there is nothing to follow.
export const forget = () => (running = null);

// Called whenever something is new.
export function follow(state) {
  if (!running || !state.status) return;
  const new_ones = state.history.filter((e) => e.revision > running.since);
  running.began ??= new_ones[0]?.at_ms ?? null;
  const make = (e) => el("li", {}, el("time", { title: exact(e.at_ms) }, `+${seconds(Math.max(0, e.at_ms - running.began))}`), el("span", {}, sentence(e.what)));
  keyed(running.steps, new_ones, (e) => `${e.revision} ${e.mark}`, make);
  const end = running.over(new_ones, state.status);
  say(running.waits, end ?? `Waiting ${state.status.waiting ?? "for the leader to begin"}.`);
  if (end) {
    running.waits.className = "end";
    running = null;
  }
}

// How a switchover ended, in words; nothing while it goes on.
function switched(entries, status) {
  const off = entries.find((e) => e.mark === "called-off");
  if (off) return sentence(off.what);
  const opened = entries.find((e) => e.mark === "opened");
  if (!opened || !status.writable) return null;
  return `Done: ${opened.node} leads, ${seconds(opened.at_ms - entries[0].at_ms)} after it was asked for.`;
}

export function switchover(state) {
  return allowed(state, () => {
    const s = state.status;
    const standbys = s.members.filter((m) => m.role === "standby");
    const told = el("div", { "aria-live": "polite" });
    const go = button("Switch over", () => start(), { class: "first", id: "go" });
    let to = null;
    const start = async () => {
      go.disabled = true;
      begin("Switching over", state, switched);
      await ask("POST", "/v1/switchover", { to }).catch((problem) => {
        running = null;
        open("Switch over", refusal(problem), buttons(button("Close", close)));
      });
    };
    const foresee = async () => {
      go.disabled = true;
      const asked = to;
      try {
        const said = await ask("POST", "/v1/switchover", { to, dry_run: true });
        if (asked !== to) return;
        told.replaceChildren(foreseen(state.status, sentence(said.said)));
        go.disabled = false;
      } catch (problem) {
        if (asked === to) told.replaceChildren(refusal(problem));
      }
    };
    const choice = (name, value, words) => {
      const pick = () => {
        to = value;
        foresee();
      };
      const input = el("input", { type: "radio", name: "to", value: value ?? "", checked: value === null, change: pick });
      return el("label", { class: "choice" }, input, el("b", {}, name), el("span", { class: "soft" }, words));
    };
    const choices = [choice("The best standby", null, "chosen by the leader"), ...standbys.map((m) => choice(m.name, m.name, m.state.replace("-", " ")))];
    open("Switch over", el("fieldset", {}, el("legend", {}, `${s.leader ?? "Nobody"} leads. Who shall take over?`), choices), told, buttons(go, button("Cancel", close)));
    foresee();
  });
}

function foreseen(s, said) {
  const hinders = s.problems.map((p) => sentence(p.what)).join(" ");
  return answers([
    ["What will happen", said],
    ["What it costs", `Writes wait for about half a second. Clients of the proxy see a pause and no error; whoever is connected to ${s.leader} directly connects again.`],
    ["What could stop it", hinders || `Nothing that is known now. Should the standby not catch up in time, it is called off and ${s.leader} goes on.`],
  ]);
}

export function pause(state) {
  return allowed(state, () => {
    const paused = state.status.paused;
    const verb = paused ? "resume" : "pause";
    const name = paused ? "Resume failover" : "Pause failover";
    const leader = state.status.leader ?? "the leader";
    const about = paused
      ? [["What will happen", "A leader that is lost is replaced by itself again."]]
      : [
          ["What will happen", "No server takes over by itself until you resume. Replication and commits go on."],
          ["What it costs", `Should ${leader} be lost meanwhile, writes stop until it is back or somebody asks for a failover.`],
        ];
    const start = async () => {
      const said = await ask("POST", `/v1/${verb}`).then((done) => el("p", { class: "end" }, sentence(done.said)), refusal);
      open(name, said, buttons(button("Close", close)));
    };
    open(name, answers(about), buttons(button(name, start, { class: "first", id: "go" }), button("Cancel", close)));
  });
}

const KEYS = [
  ["s", "switch over"],
  ["p", "pause failover, or resume it"],
  ["m", "maintenance of a host: begin or end it"],
  ["← →", "earlier, later"],
  ["+ −", "less time, more time"],
  ["[ ]", "the term before, the next one"],
  ["n", "back to now"],
  ["Esc", "close what is open"],
  ["?", "this list"],
];

export function keys() {
  const rows = KEYS.map(([key, does]) => [el("dt", {}, key.split(" ").map((k) => el("kbd", {}, k))), el("dd", {}, does)]);
  open("Keys", el("dl", { class: "keys" }, rows), el("p", { class: "soft" }, "Drag the ribbon or a chart to move in time; Ctrl and the wheel change the stretch."), buttons(button("Close", close)));
}

export function nameActions(state) {
  say(by("pause"), state.status?.paused ? "Resume failover" : "Pause failover");
  // They are for servers of our own.
  for (const id of ["switchover", "maintain"]) by(id).hidden = Boolean(state.status?.rds);
}
