// What the members measure, one row a second, for the charts. Counters become
// rates here, as that takes two looks. Kept in this tab, also over a reload.

const ROWS_MAX = 3600;
const KEEP_MS = 3_600_000;

export const rows = [];
// Of now, where a member was asked since this page was opened.
let newest = null;
const before = new Map();

// Growth a second of a counter; null where it began anew or is seen for the first time.
function rate(now, then, name) {
  if (!then || now.started_ms !== then.started_ms || now[name] < then[name] || now.at_ms < then.at_ms) return null;
  return ((now[name] - then[name]) * 1000) / (now.at_ms - then.at_ms);
}

function measured(node, vitals) {
  const now = { ...vitals.server, at_ms: vitals.at_ms };
  const last = before.get(node);
  // The same measurement again says nothing new.
  if (last && now.at_ms === last.now.at_ms) return last.of;
  const of = { sessions: now.sessions };
  for (const name of ["commits", "rows_read", "wal_bytes"]) of[name] = rate(now, last?.now, name);
  before.set(node, { now, of });
  return of;
}

// How long a commit waits: until as many of the standbys that count have it on disk as must.
function wait(streams, { names, acks }) {
  const all = streams.filter((s) => names.includes(s.name)).map((s) => s.flush_lag_ms);
  return all.filter((ms) => ms !== null).sort((a, b) => a - b)[acks - 1] ?? null;
}

export function take(vitals, { leader, sync, members, rds }, at) {
  const row = { at, leader, of: {}, lag: {}, wait: null };
  for (const [node, v] of Object.entries(vitals)) if (v.server) row.of[node] = measured(node, v);
  const streams = vitals[leader]?.server?.streams ?? [];
  for (const stream of streams) row.lag[stream.name] = stream.replay_lag_bytes;
  // Instances of RDS have no agent that would measure them.
  for (const m of rds ? members : []) if (m.role === "standby" && m.lag_bytes !== null) row.lag[m.name] = m.lag_bytes;
  row.wait = wait(streams, sync);
  rows.push(row);
  newest = row;
  if (rows.length > ROWS_MAX) rows.shift();
}

// The row at a moment, or the newest; null where there was none.
export function row(at) {
  if (at === null) return newest;
  const after = rows.findIndex((r) => r.at >= at);
  const near = [rows[after - 1], rows[after]].filter(Boolean).sort((a, b) => Math.abs(a.at - at) - Math.abs(b.at - at))[0];
  return near && Math.abs(near.at - at) < 2000 ? near : null;
}

export const keep = (cluster) => {
  try {
    sessionStorage.setItem(`rows ${cluster}`, JSON.stringify(rows));
  } catch {
    // A browser without room or leave for it begins with empty charts.
  }
};

export function recall(cluster, now) {
  let kept = [];
  try {
    kept = JSON.parse(sessionStorage.getItem(`rows ${cluster}`)) ?? [];
  } catch {
    return;
  }
  rows.unshift(...kept.filter((r) => r.at > now - KEEP_MS && r.at < (rows[0]?.at ?? now)));
}
