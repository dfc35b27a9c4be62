// What the members measure, one row a second, for the charts. Counters become
// rates here, as that takes two looks. Kept in this tab, also over a reload.
// Times that this tab did not see are filled in from what the agents recorded.

import { isDown } from "./answers.js";

const ROWS_MAX = 3600;
const KEEP_MS = 3_600_000;

// Agents keep their finest resolution for this long.
const FINE_MS = 900_000;
const LOAD_TIMEOUT_MS = 10_000;

const rows = [];
// The windows of `/v1/vitals/history` by member, and the rows made of them.
const histories = new Map();
let recorded = [];
let combined = null;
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

export function take(vitals, status, at) {
  const { leader, sync, members, rds } = status;
  const row = { at, leader, of: {}, lag: {}, wait: null, down: isDown(status) };
  for (const [node, v] of Object.entries(vitals)) if (v.server) row.of[node] = measured(node, v);
  const streams = vitals[leader]?.server?.streams ?? [];
  for (const stream of streams) row.lag[stream.name] = stream.replay_lag_bytes;
  // Instances of RDS have no agent that would measure them.
  for (const m of rds ? members : []) if (m.role === "standby" && m.lag_bytes !== null) row.lag[m.name] = m.lag_bytes;
  row.wait = wait(streams, sync);
  rows.push(row);
  newest = row;
  combined = null;
  if (rows.length > ROWS_MAX) rows.shift();
}

// The row at a moment, or the newest; null where there was none.
export function row(at) {
  if (at === null) return newest;
  const near = allRows().reduce((best, r) => (best && Math.abs(best.at - at) <= Math.abs(r.at - at) ? best : r), null);
  return near && Math.abs(near.at - at) <= Math.max(2000, (near.step ?? 0) / 2) ? near : null;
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
  combined = null;
  rows.unshift(...kept.filter((r) => r.at > now - KEEP_MS && r.at < (rows[0]?.at ?? now)));
}

// One row from what several members recorded for the same interval. Each part is a window and an index into it.
function mergeInterval(at, step, parts) {
  const known = (series, among = parts) => among.map(([w, i]) => series(w)?.[i]).filter(Number.isFinite);
  const primaries = parts.filter(([w, i]) => Number.isFinite(w.commits_per_second[i]));
  // The primary measures what the other members only estimate.
  const peak = (series) => {
    const values = [known(series, primaries), known(series)].find((v) => v.length);
    return values ? Math.max(...values) : null;
  };
  // A total without the primary's share would look like a drop in load.
  const total = (series) => (primaries.length ? known(series).reduce((a, b) => a + b, 0) : null);
  const cluster = {
    commits: peak((w) => w.commits_per_second),
    wal_bytes: peak((w) => w.wal_bytes_per_second),
    rows_read: total((w) => w.rows_read_per_second),
    sessions: total((w) => w.sessions),
  };
  const standbys = new Set(parts.flatMap(([w]) => Object.keys(w.replay_lag_bytes)));
  const lag = Object.fromEntries([...standbys].map((name) => [name, peak((w) => w.replay_lag_bytes[name])]));
  // A partitioned member sees an outage that the cluster did not have, so all members must agree.
  const down = Math.min(...known((w) => w.not_writable)) === 1;
  return { at, step, leader: "", of: { "": cluster }, lag, wait: peak((w) => w.commit_wait_ms), down };
}

function mergeHistories(now) {
  const windows = [...histories.values()].flat();
  const coarse = Math.max(...windows.map((w) => w.step_ms));
  const fineFrom = Math.ceil((now - FINE_MS) / coarse) * coarse;
  const intervals = new Map();
  for (const w of windows) {
    const length = Math.max(...[w.not_writable, w.sessions, w.wal_bytes_per_second, ...Object.values(w.replay_lag_bytes)].map((s) => s.length));
    for (let i = 0; i < length; i++) {
      const at = w.start_ms + (i + 0.5) * w.step_ms;
      if (w.step_ms === coarse ? at >= fineFrom : at < fineFrom) continue;
      if (!intervals.has(at)) intervals.set(at, []);
      intervals.get(at).push([w, i]);
    }
  }
  return [...intervals].map(([at, parts]) => mergeInterval(at, parts[0][0].step_ms, parts));
}

// Fetches each member's history through the agent that served the page, that agent's first. One request at a time
// bounds the agent's memory and leaves the browser connections for actions.
export async function loadRecorded(home, members, now, redraw) {
  const others = members.filter((m) => m.api && m.name !== home && m.state !== "unreachable");
  for (const name of [home, ...others.map((m) => m.name)]) {
    const request = fetch(`v1/members/${name}/vitals/history`, { signal: AbortSignal.timeout(LOAD_TIMEOUT_MS) });
    const history = await request.then((answer) => answer.json()).catch(() => null);
    if (!history?.windows?.length) continue;
    histories.set(name, history.windows);
    recorded = mergeHistories(now());
    combined = null;
    redraw();
  }
}

// Live and recorded rows, oldest first. A recorded row is left out where live rows cover its interval.
export function allRows() {
  if (combined) return combined;
  const seconds = new Map();
  const interval = (at, step) => `${step} ${Math.floor(at / step)}`;
  for (const step of new Set(recorded.map((r) => r.step))) {
    for (const key of rows.map((r) => interval(r.at, step))) seconds.set(key, (seconds.get(key) ?? 0) + 1);
  }
  const uncovered = recorded.filter((r) => r.down || (seconds.get(interval(r.at, r.step)) ?? 0) * 1000 < 0.8 * r.step);
  combined = uncovered.concat(rows).sort((a, b) => a.at - b.at);
  return combined;
}
