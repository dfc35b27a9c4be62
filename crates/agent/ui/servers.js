// What is worth knowing of each host, its slots, and the settings of the whole
// cluster: one column a member, so that what differs stands side by side.

import { by, el, fold, replaceTables, table } from "./dom.js";
import { bytes, lasted, version } from "./words.js";

const unknown = "–";
const of = (v, write) => (v ? write(v) : unknown);

const ROWS = [
  ["PostgreSQL", (v) => of(v.server, (s) => `${version(s.version)}, up ${lasted(v.at_ms - s.started_ms)}`)],
  ["Sessions", (v) => of(v.server, (s) => `${s.sessions} of ${s.sessions_max}, ${s.active} active`)],
  ["Oldest transaction", (v) => of(v.server, (s) => (s.oldest_transaction_ms ? lasted(s.oldest_transaction_ms) : "none"))],
  ["Database size", (v) => of(v.server, (s) => bytes(s.database_bytes))],
  ["Disk", (v) => of(v.disk, (d) => `${bytes(d.free_bytes)} free of ${bytes(d.total_bytes)}`)],
  ["WAL on disk", (v) => of(v.disk, (d) => bytes(d.wal_bytes))],
  ["Since checkpoint", (v) => of(v.server, (s) => `${lasted(s.checkpoint_age_ms)}, ${bytes(s.checkpoint_distance_bytes)}`)],
  ["Agent", (v) => `${bytes(v.agent.resident_bytes)}, up ${lasted(v.at_ms - v.agent.started_ms)}`],
];

function hosts(status, vitals) {
  const names = status.members.map((m) => m.name);
  const rows = ROWS.map(([name, write]) => {
    const cells = names.map((node) => el("td", {}, vitals[node] ? write(vitals[node]) : unknown));
    return el("tr", {}, el("th", { scope: "row" }, name), cells);
  });
  return table("Hosts", ["", ...names], rows);
}

function slots(vitals) {
  const all = Object.entries(vitals).flatMap(([node, v]) => (v.server?.slots ?? []).map((slot) => ({ node, ...slot })));
  if (all.length === 0) return null;
  const isRoutine = (s) => s.name.startsWith("tanist_") && !["unreserved", "lost"].includes(s.wal_status);
  const own = all.filter(isRoutine);
  const others = all.filter((s) => !isRoutine(s));
  const most = bytes(Math.max(0, ...own.map((s) => s.retained_bytes)));
  const folded = own.length > 0 && fold("slots", `Tanist's slots: ${own.length}, retaining up to ${most}`, slotTable("Slots of members", own));
  return el("div", { class: "slots" }, others.length > 0 && slotTable("Replication slots", others), folded);
}

function slotTable(name, all) {
  const rows = all.map((s) => {
    // Worth a word only where WAL that the slot needs is, or may soon be, gone.
    const status = ["", "reserved", "extended"].includes(s.wal_status) ? "" : `, ${s.wal_status}`;
    const use = `${s.kind}, ${s.active ? "active" : "inactive"}`;
    return el("tr", {}, [s.node, s.name, use, bytes(s.retained_bytes) + status].map((text) => el("td", {}, text)));
  });
  return table(name, ["Member", "Slot", "State", "Retained WAL"], rows);
}

function settings(s) {
  if (!s) return null;
  const t = s.timing;
  return listed([
    ["Durability", s.durability],
    ["Acknowledgments per commit", s.acks],
    ["Failure detection timeout", lasted(t.suspicion_ms)],
    ["Synchronous standby timeout", lasted(t.shrink_ms)],
    ["Guard fencing deadline", lasted(t.guard_deadline_ms)],
    ...Object.entries(s.parameters),
    ...Object.entries(s.member_parameters ?? {}).flatMap(([member, own]) =>
      Object.entries(own).map(([name, value]) => [`${name} on ${member}`, value])),
  ]);
}

function policy(p) {
  return listed([
    ["Maximum data loss (RPO)", lasted(p.loss_bound_ms)],
    ["Failure detection timeout", lasted(p.gone_after_ms)],
    ["Wait for recovery", lasted(p.patience_ms)],
    ["Promotion", p.manual_promotion ? "manual" : "automatic"],
  ]);
}

function listed(pairs) {
  const rows = pairs.map(([name, value]) => el("tr", {}, el("th", { scope: "row" }, name), el("td", {}, String(value))));
  return table("Cluster settings", ["", ""], rows);
}

export function drawFacts(state) {
  if (!state.status) return;
  const all = state.status.rds ? [policy(state.status.rds)] : [hosts(state.status, state.vitals), slots(state.vitals), settings(state.settings)].filter(Boolean);
  replaceTables(by("facts"), all);
}
