// The first two answers, in words: can we write right now, and what would the
// next failure cost. Red is for "not writable" and for data at risk, and for
// nothing else.

import { by, el, keyed, say, set } from "./dom.js";
import { bytes, clock, exact, lasted, list, moment, sentence } from "./words.js";

function choosing(s) {
  if (s.phase === "revoking") return "choosing a leader";
  if (s.phase === "elected") return `${s.leader} is elected and opens`;
  const stalled = s.problems.find((p) => p.code === "TAN0626");
  if (stalled) return stalled.what;
  const seats = s.members.filter((m) => m.standing !== "registered" && !m.tags?.no_vote);
  const heard = seats.filter((m) => m.state !== "unreachable").length;
  if (!s.etcd && heard <= seats.length / 2) return `only ${heard} of ${seats.length} voters are heard, too few for ${s.leader} to lead`;
  return `${s.leader} leads, and its server takes no writes now`;
}

// An agent that does not hear the leader can't tell whether it takes writes.
export const isHeard = (s) => s.phase !== "open" || s.members.find((m) => m.name === s.leader)?.state !== "unreachable";

// What is known of writes: a kind, a sentence, and what stands on the last line of it.
export function verdict(state, now) {
  const s = state.status;
  if (state.blind !== null) {
    const since = `${clock(state.blind)} (${lasted(Math.max(0, now - state.blind))})`;
    return { kind: "blind", text: s ? `Blind since ${since}: ${state.agent} does not answer.` : "No agent answers.", aloud: "The agent does not answer." };
  }
  if (!s) return { kind: "blind", text: "Asking the agent.", aloud: "" };
  if (s.writable) {
    const text = `Writable. ${s.leader} leads since ${moment(s.since_ms, now)} (term ${s.term}).`;
    return { kind: "writable", text, aloud: text, title: exact(s.since_ms) };
  }
  if (s.source) {
    const text = `Standby cluster, read-only. Follows ${s.source.cluster}, which is ${s.source.state}.`;
    return { kind: "standby", text, aloud: text };
  }
  if (!isHeard(s)) {
    const text = `Not known here: ${state.agent} does not hear ${s.leader}, which leads term ${s.term}.`;
    return { kind: "unknown", text, aloud: text };
  }
  if (s.phase === "open" && !s.rds && s.problems.some((p) => p.what.startsWith("whether writes are taken is not known"))) {
    const text = `Not known: the agent of ${s.leader}, which leads term ${s.term}, cannot query PostgreSQL.`;
    return { kind: "unknown", text, aloud: text };
  }
  const why = choosing(s) + (s.waiting && s.phase !== "open" ? `, waiting ${s.waiting}` : "");
  const since = state.stopped ?? s.since_ms;
  return { kind: "stopped", text: `Not writable for ${lasted(Math.max(0, now - since))}: ${why}.`, aloud: `Not writable: ${why}.` };
}

function cost(state) {
  const s = state.status;
  if (state.blind !== null) {
    if (!s) return "It is asked again, and so are the others.";
    return "Below is how it was then. The others are being asked.";
  }
  if (!s) return "";
  return s.outlook.words || "What another failure would cost is known once writes are taken.";
}

function rule(s) {
  if (s.source) return "No commit waits for this cluster.";
  const { names, acks } = s.sync;
  const who = acks ? `A commit waits for ${acks === names.length ? list(names) : `${acks} of ${list(names)}`}` : "A commit waits for no standby";
  const next = s.outlook.successor ? `; ${s.outlook.successor} is next to lead` : "";
  const risk = s.outlook.at_risk_bytes ? `; ${bytes(s.outlook.at_risk_bytes)} of acknowledged writes at risk` : "";
  return `${who} (durability ${s.durability})${next}${risk}.`;
}

function drawDrill(drill, now) {
  const at = by("drill");
  at.hidden = !drill;
  if (!drill) return;
  if (!at.firstChild) at.append(el("progress", { "aria-label": "Steps of the drill" }), el("p"));
  const [bar, text] = at.children;
  set(bar, "max", drill.of);
  set(bar, "value", drill.verdict ? drill.of : drill.at - 1);
  const step = drill.verdict ? `over (${drill.verdict})` : `step ${drill.at} of ${drill.of}, ${drill.step}`;
  say(text, sentence(`Drill “${drill.plan}”, ${lasted(now - drill.began_ms)}: ${step}`));
}

export function drawAnswers(state, now) {
  const answer = verdict(state, now);
  document.body.dataset.now = answer.kind;
  say(by("write"), answer.text);
  set(by("write"), "title", answer.title ?? "");
  by("write").classList.toggle("fragile", answer.kind === "writable" && state.status.outlook.may_fail === 0);
  say(by("aloud"), answer.aloud);
  say(by("cost"), cost(state));
  by("cost").classList.toggle("grave", Boolean(state.status?.rds ? !state.status.outlook.may_fail : state.status?.outlook.at_risk_bytes));
  say(by("rule"), state.status ? rule(state.status) : "");
  const word = { writable: "Writable", standby: "Standby", stopped: "Not writable", unknown: "Not known", blind: "Blind" }[answer.kind];
  const title = `${word}: ${state.status?.cluster ?? "Tanist"}`;
  if (document.title !== title) document.title = title;
  // The first line has said that no writes are taken; what to do about it is still to be said.
  const problems = state.status?.problems ?? [];
  keyed(by("problems"), problems, (p) => p.code + p.what, (p) =>
    el("li", {}, el("b", {}, sentence(p.what)), " ", sentence(p.do), " ", el("code", {}, p.code)),
  );
  drawDrill(state.drill, now);
}
