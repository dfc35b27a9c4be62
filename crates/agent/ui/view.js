// The stretch of time that ribbon and charts show together, and the moment at
// which the pointer is. Whoever drags one moves all.

export const SPANS = [
  [2 * 60_000, "2 min"],
  [15 * 60_000, "15 min"],
  [3 * 3_600_000, "3 h"],
  [86_400_000, "24 h"],
  [7 * 86_400_000, "7 days"],
];
const SPAN_MIN = 20_000;
const SPAN_MAX = 90 * 86_400_000;

export const view = { span: SPANS[0][0], end: null, at: null };
const listeners = [];

export const moved = (listener) => listeners.push(listener);
const tell = () => listeners.forEach((listener) => listener());

// From when to when; without an end it goes along with the time.
export function range(now) {
  const end = view.end ?? now;
  return [end - view.span, end];
}

export function look(span, end, now) {
  view.span = Math.min(SPAN_MAX, Math.max(SPAN_MIN, span));
  view.end = end === null || end >= now ? null : end;
  tell();
}

export const pan = (ms, now) => look(view.span, (view.end ?? now) + ms, now);

export function zoom(factor, now) {
  const [from, to] = range(now);
  const middle = view.end === null ? to : (from + to) / 2;
  look(view.span * factor, view.end === null ? null : middle + (view.span * factor) / 2, now);
}

// Brings `from` to `to` into sight, with some air around.
export function show(from, to, now) {
  const span = Math.max(60_000, (to - from) * 3);
  look(span, (from + to) / 2 + span / 2, now);
}

export function point(at) {
  if (view.at === at) return;
  view.at = at;
  tell();
}

// Lets the pointer move time on `plot`; `now` tells the time.
export function draggable(plot, now) {
  const time = (event) => {
    const box = plot.getBoundingClientRect();
    const [from, to] = range(now());
    return from + ((event.clientX - box.left) / box.width) * (to - from);
  };
  let held = null;
  plot.addEventListener("pointerdown", (event) => {
    held = { x: event.clientX, end: view.end ?? now(), far: false };
  });
  plot.addEventListener("pointermove", (event) => {
    const by = held ? event.clientX - held.x : 0;
    if (held && (held.far || Math.abs(by) > 3)) {
      if (!held.far) plot.setPointerCapture(event.pointerId);
      held.far = true;
      look(view.span, held.end - (by / plot.getBoundingClientRect().width) * view.span, now());
    }
    point(time(event));
  });
  const drop = () => (held = null);
  plot.addEventListener("pointerup", drop);
  plot.addEventListener("pointercancel", drop);
  plot.addEventListener("pointerleave", () => point(null));
  plot.addEventListener(
    "wheel",
    (event) => {
      // Without a key the wheel scrolls the page, as everywhere.
      if (!event.ctrlKey && !event.metaKey && Math.abs(event.deltaX) <= Math.abs(event.deltaY)) return;
      event.preventDefault();
      if (event.ctrlKey || event.metaKey) zoom(event.deltaY > 0 ? 1.25 : 0.8, now());
      else pan((event.deltaX / plot.clientWidth) * view.span, now());
    },
    { passive: false },
  );
}

const STEPS = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400, 604_800, 2_592_000];

// Round moments within the range, at most one in `room` pixels.
export function ticks(from, to, width, room = 90) {
  const least = ((to - from) / 1000) * (room / width);
  const step = (STEPS.find((s) => s >= least) ?? STEPS.at(-1)) * 1000;
  const zone = new Date(to).getTimezoneOffset() * 60_000;
  const all = [];
  for (let t = Math.ceil((from - zone) / step) * step + zone; t < to; t += step) all.push(t);
  return { all, step };
}
