// The first two answers, in words: can we write right now, and what would the
// next failure cost. Red is for "not writable" and for data at risk, and for
// nothing else.

import { by, el, keyed, say, sayUnbroken, set } from "./dom.js";
import { bytes, clock, exact, lasted, moment, sentence } from "./words.js";

function choosing(s) {
  if (s.phase === "revoking") return "electing a primary";
  if (s.phase === "elected") return `${s.leader} is being promoted`;
  const stalled = s.problems.find((p) => p.code === "TAN0626" || p.code === "TAN0680");
  if (stalled) return stalled.what;
  const seats = s.members.filter((m) => m.standing !== "registered" && !m.tags?.no_vote);
  const heard = seats.filter((m) => m.state !== "unreachable").length;
  if (!s.etcd && heard <= seats.length / 2) return `no quorum, only ${heard} of ${seats.length} voting members are reachable`;
  return `primary ${s.leader} is not accepting writes`;
}

// An agent that does not hear the leader can't tell whether it takes writes.
export const isHeard = (s) => s.phase !== "open" || s.members.find((m) => m.name === s.leader)?.state !== "unreachable";

// The primary runs, but its agent reports an error, as in `MemberStatus::is_unobserved_primary`.
const isUnobserved = (s) =>
  s.phase === "open" && !s.rds && s.problems.some((p) => p.code === "TAN0610") && s.members.some((m) => m.role === "leader" && m.state === "running" && m.trouble);

// Whether the charts mark this status as downtime.
export const isDown = (s) => !s.writable && !s.source && isHeard(s) && !isUnobserved(s);

// What is known of writes: a kind, a sentence, and what stands on the last line of it.
export function verdict(state, now) {
  const s = state.status;
  if (state.blind !== null) {
    const since = `${clock(state.blind)} (${lasted(Math.max(0, now - state.blind))})`;
    return { kind: "blind", text: s ? `Disconnected since ${since}: ${state.agent} is unreachable.` : "No agent is reachable.", aloud: "The agent is unreachable." };
  }
  if (!s) return { kind: "blind", text: "Connecting to the agent.", aloud: "" };
  if (s.writable) {
    const text = `Writable. Primary ${s.leader} since ${moment(s.since_ms, now)} (term ${s.term}).`;
    return { kind: "writable", text, aloud: text, title: exact(s.since_ms) };
  }
  if (s.source) {
    const text = `Standby cluster, read-only. Source cluster: ${s.source.cluster} (${s.source.state}).`;
    return { kind: "standby", text, aloud: text };
  }
  if (!isHeard(s)) {
    const text = `Status unknown: ${state.agent} cannot reach primary ${s.leader} (term ${s.term}).`;
    return { kind: "unknown", text, aloud: text };
  }
  if (isUnobserved(s)) {
    const text = `Status unknown: the agent on primary ${s.leader} (term ${s.term}) cannot query PostgreSQL.`;
    return { kind: "unknown", text, aloud: text };
  }
  const why = choosing(s) + (s.waiting && s.phase !== "open" ? `, waiting ${s.waiting}` : "");
  const since = state.stopped ?? s.since_ms;
  return { kind: "stopped", text: `Not writable for ${lasted(Math.max(0, now - since))}: ${why}.`, aloud: `Not writable: ${why}.` };
}

function cost(state) {
  const s = state.status;
  if (state.blind !== null) {
    if (!s) return "Retrying the connection.";
    return "Showing the last known state while trying the other agents.";
  }
  if (!s) return "";
  return s.outlook.words || "Failure tolerance is shown only while the cluster is writable.";
}

function rule(s) {
  if (s.source) return "Replication from the source cluster is asynchronous.";
  const { names, acks } = s.sync;
  const who = acks ? `ANY ${acks} (${names.join(", ")})` : "none";
  const next = s.outlook.successor ? ` Failover candidate: ${s.outlook.successor}.` : "";
  const risk = s.outlook.at_risk_bytes ? ` Acknowledged writes at risk: ${bytes(s.outlook.at_risk_bytes)}.` : "";
  return `Synchronous standbys: ${who}; durability ${s.durability}.${next}${risk}`;
}

const BACKUP_AGES = [
  ["last_backup_ms", "Last backup", "none"],
  ["last_archived_ms", "Last archived WAL", "unknown"],
  ["last_verified_ms", "Last proven restore", "none"],
];

function drawBackups(backups, now) {
  by("backups").hidden = !backups;
  keyed(by("backups"), backups ? BACKUP_AGES : [], ([field]) => field, () => el("span"), (node, [field, label, absent]) => {
    const at = backups[field];
    say(node, `${label}: ${at ? `${lasted(Math.max(0, now - at))} ago` : absent}.`);
    set(node, "title", at ? exact(at) : "");
  });
}

function drawVerified(members, now) {
  const copies = members.filter((m) => !m.role.endsWith("witness"));
  const age = (m) => `${m.name} ${m.verified_ms ? `${lasted(Math.max(0, now - m.verified_ms))} ago` : "never"}`;
  by("verified").hidden = !copies.some((m) => m.verified_ms);
  say(by("verified"), `Last verification of the data: ${copies.map(age).join(", ")}.`);
}

function drawDrill(drill, now) {
  const at = by("drill");
  at.hidden = !drill;
  if (!drill) return;
  if (!at.firstChild) at.append(el("progress", { "aria-label": "Drill progress" }), el("p"));
  const [bar, text] = at.children;
  set(bar, "max", drill.of);
  set(bar, "value", drill.verdict ? drill.of : drill.at - 1);
  const step = drill.verdict ? `finished (${drill.verdict.replace("broken off", "interrupted")})` : `step ${drill.at} of ${drill.of}, ${drill.step}`;
  say(text, sentence(`Drill “${drill.plan}”, ${lasted(now - drill.began_ms)}: ${step}`));
}

const HEADLINE_MIN_PX = 22;
let fitted = "";

// Shrinks the headline to one line. Where that would be too small, it wraps between words and shrinks only until
// its longest name fits.
function drawHeadline(node, text) {
  const room = node.clientWidth;
  if (fitted === `${room} ${text}`) return;
  fitted = `${room} ${text}`;
  sayUnbroken(node, text);
  Object.assign(node.style, { fontSize: "", whiteSpace: "nowrap" });
  const full = parseFloat(getComputedStyle(node).fontSize);
  const fitting = () => (node.scrollWidth > room ? Math.floor((0.98 * full * room) / node.scrollWidth) : full);
  const line = fitting();
  node.style.whiteSpace = "";
  node.style.fontSize = `${line >= HEADLINE_MIN_PX ? line : fitting()}px`;
}

export function drawAnswers(state, now) {
  const answer = verdict(state, now);
  document.body.dataset.now = answer.kind;
  drawHeadline(by("write"), answer.text);
  set(by("write"), "title", answer.title ?? "");
  by("write").classList.toggle("fragile", answer.kind === "writable" && state.status.outlook.may_fail === 0);
  say(by("aloud"), answer.aloud);
  sayUnbroken(by("cost"), cost(state));
  by("cost").classList.toggle("grave", Boolean(state.status?.rds ? !state.status.outlook.may_fail : state.status?.outlook.at_risk_bytes));
  sayUnbroken(by("rule"), state.status ? rule(state.status) : "");
  const word = { writable: "Writable", standby: "Standby", stopped: "Not writable", unknown: "Status unknown", blind: "Disconnected" }[answer.kind];
  const title = `${word}: ${state.status?.cluster ?? "Tanist"}`;
  if (document.title !== title) document.title = title;
  // The first line has said that no writes are taken; what to do about it is still to be said.
  const problems = state.status?.problems ?? [];
  keyed(by("problems"), problems, (p) => p.code + p.what, (p) =>
    el("li", {}, el("b", {}, sentence(p.what)), " ", sentence(p.do), " ", el("code", {}, p.code)),
  );
  drawBackups(state.status?.backups, now);
  drawVerified(state.status?.members ?? [], now);
  drawDrill(state.drill, now);
}
