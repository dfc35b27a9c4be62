// Figures and times as people read them: each with its unit, none longer than needed.

// A figure and its unit stay on one line.
const NB = "\u00a0";
const two = (n) => String(n).padStart(2, "0");
const MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

export function clock(ms, seconds = true) {
  const d = new Date(ms);
  const minutes = `${two(d.getHours())}:${two(d.getMinutes())}`;
  return seconds ? `${minutes}:${two(d.getSeconds())}` : minutes;
}

export function day(ms) {
  const d = new Date(ms);
  return `${d.getDate()} ${MONTHS[d.getMonth()]}`;
}

// The time of day; with the date where it is another day than `now`.
export function moment(ms, now, seconds = false) {
  return day(ms) === day(now) ? clock(ms, seconds) : `${day(ms)}, ${clock(ms, seconds)}`;
}

// For whoever hovers: all of it.
export function exact(ms) {
  const d = new Date(ms);
  return `${d.getFullYear()}-${two(d.getMonth() + 1)}-${two(d.getDate())} ${clock(ms)}.${String(d.getMilliseconds()).padStart(3, "0")}`;
}

export function lasted(ms) {
  if (ms < 1000) return `${Math.round(ms)}${NB}ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)}${NB}s`;
  if (ms < 60_000) return `${Math.floor(ms / 1000)}${NB}s`;
  if (ms < 3_600_000) return `${Math.floor(ms / 60_000)}${NB}min`;
  if (ms < 172_800_000) return `${Math.floor(ms / 3_600_000)}${NB}h`;
  return `${Math.floor(ms / 86_400_000)}${NB}days`;
}

// Seconds with two places, for the steps of a change of leaders.
export const seconds = (ms) => `${(ms / 1000).toFixed(2)}${NB}s`;

function short(n) {
  if (n >= 100 || Number.isInteger(n)) return String(Math.round(n));
  return n.toFixed(1);
}

// Units as PostgreSQL's own: a kB is 1024 bytes.
export function bytes(n) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let at = 0;
  while (n >= 1000 && at < units.length - 1) {
    n /= 1024;
    at += 1;
  }
  return `${at === 0 ? Math.round(n) : short(n)}${NB}${units[at]}`;
}

export function count(n) {
  if (n < 10 && !Number.isInteger(n)) return n.toFixed(1);
  if (n < 10_000) return String(Math.round(n));
  return n < 1_000_000 ? `${short(n / 1000)}${NB}k` : `${short(n / 1_000_000)}${NB}M`;
}

export function version(number) {
  return `${Math.floor(number / 10_000)}.${number % 10_000}`;
}

// Names of nodes stay as they are written; who was taken out is known by its figures at best.
export const names = new Set();

export const sentence = (text) => {
  const ended = /[.!?]$/.test(text) ? text : `${text}.`;
  return names.has(ended.split(/[\s,:’']|\.$/, 1)[0]) || /^[a-z]+\d/.test(ended) ? ended : ended[0].toUpperCase() + ended.slice(1);
};
