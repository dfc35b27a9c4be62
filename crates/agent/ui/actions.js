// What may be done from here: each action says first what will happen, what it
// costs and what could stop it, asks once, and then shows its steps as they pass.

import { by, el, keyed, say } from "./dom.js";
import { answers, button, buttons, close, open, refusal } from "./sheet.js";
import { exact, seconds, sentence } from "./words.js";

const NO_ANSWER = { what: "The agent did not respond, so the outcome of the request is unknown", do: "Check the cluster status before you retry" };
const READ_ONLY = { what: "This token has the role read", do: "Use one with the role operate or admin" };
const HEADERS = { "content-type": "application/json", "x-tanist": "dashboard" };

export async function ask(method, path, body) {
  const sent = { method, headers: HEADERS, body: method === "GET" ? undefined : JSON.stringify(body ?? null) };
  const answer = await fetch(`.${path}`, sent).catch(() => null);
  const said = await answer?.json().catch(() => null);
  if (!answer || !said) throw NO_ANSWER;
  if (!answer.ok) throw said;
  return said;
}

// Goes on with `then` if this browser may change something, and asks for the token once if not.
export async function allowed(state, then) {
  if (state.from) return elsewhere(state);
  const session = await ask("GET", "/v1/session").catch(() => null);
  if (session?.may_operate) return then();
  const token = el("input", { type: "password", id: "token", autocomplete: "current-password", required: true, spellcheck: "false" });
  const wrong = el("div");
  const submit = async (event) => {
    event.preventDefault();
    try {
      const opened = await ask("POST", "/v1/session", { token: token.value });
      if (!opened.may_operate) throw READ_ONLY;
      then();
    } catch (problem) {
      wrong.replaceChildren(refusal(problem));
      token.select();
    }
  };
  const where = "This requires a token with the role operate or admin, from “tanist token create”. The cluster’s token, in each host’s token_file, also works. The browser does not store the token. The session expires after 12 hours.";
  open(
    "Enter a token",
    el("p", {}, where),
    el("form", { submit }, el("label", { for: "token" }, "Token"), token, wrong, buttons(el("button", { type: "submit", class: "first" }, "Continue"), button("Cancel", close))),
  );
  token.focus();
}

function elsewhere(state) {
  const text = `The agent that served this page is unreachable. The status shown comes from ${state.agent}. Use its dashboard to make changes.`;
  open("Use another agent", el("p", {}, text), buttons(el("a", { class: "button first", href: `${location.protocol}//${state.from}/` }, `Open the dashboard of ${state.agent}`), button("Cancel", close)));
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
  say(running.waits, end ?? `Waiting ${state.status.waiting ?? "for the primary to start the operation"}.`);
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
  return `Done: ${opened.node} became the primary ${seconds(opened.at_ms - entries[0].at_ms)} after the request.`;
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
    const choices = [choice("Automatic", null, "the primary selects the best standby"), ...standbys.map((m) => choice(m.name, m.name, m.state.replace("-", " ")))];
    open("Switch over", el("fieldset", {}, el("legend", {}, `${s.leader ? `The primary is ${s.leader}` : "There is no primary"}. Select the standby to promote.`), choices), told, buttons(go, button("Cancel", close)));
    foresee();
  });
}

function foreseen(s, said) {
  const hinders = s.problems.map((p) => sentence(p.what)).join(" ");
  return answers([
    ["Effect", said],
    ["Impact", `Writes wait for about half a second. Clients of the proxy see a pause but no error. Clients connected directly to ${s.leader} must reconnect.`],
    ["Known problems", hinders || `None. If the standby does not catch up in time, the switchover is canceled and ${s.leader} remains the primary.`],
  ]);
}

export function pause(state) {
  return allowed(state, () => {
    const paused = state.status.paused;
    const verb = paused ? "resume" : "pause";
    const name = paused ? "Resume failover" : "Pause failover";
    const leader = state.status.leader ?? "the primary";
    const about = paused
      ? [["Effect", "A standby is promoted automatically if the primary fails."]]
      : [
          ["Effect", "Automatic failover is disabled until you resume it. Replication and commits continue."],
          ["Impact", `If ${leader} fails, writes stop until it recovers or an operator runs tanist failover.`],
        ];
    const start = async () => {
      const said = await ask("POST", `/v1/${verb}`).then((done) => el("p", { class: "end" }, sentence(done.said)), refusal);
      open(name, said, buttons(button("Close", close)));
    };
    open(name, answers(about), buttons(button(name, start, { class: "first", id: "go" }), button("Cancel", close)));
  });
}

const KEYS = [
  ["a", "Show blockers, transactions and costly statements"],
  ["s", "Switch over"],
  ["p", "Pause or resume automatic failover"],
  ["m", "Start or end maintenance of a member"],
  ["← →", "Move back or forward in time"],
  ["+ −", "Zoom in or out"],
  ["[ ]", "Go to the previous or next term"],
  ["n", "Return to the present"],
  ["Esc", "Close the dialog"],
  ["?", "Show this list"],
];

export function keys() {
  const rows = KEYS.map(([key, does]) => [el("dt", {}, key.split(" ").map((k) => el("kbd", {}, k))), el("dd", {}, does)]);
  open("Keyboard shortcuts", el("dl", { class: "keys" }, rows), el("p", { class: "soft" }, "Drag the term bar or a chart to move in time. Hold Ctrl and scroll to zoom."), buttons(button("Close", close)));
}

export function nameActions(state) {
  say(by("pause"), state.status?.paused ? "Resume failover" : "Pause failover");
  // They are for servers of our own.
  for (const id of ["activity", "switchover", "maintain"]) by(id).hidden = Boolean(state.status?.rds);
}
