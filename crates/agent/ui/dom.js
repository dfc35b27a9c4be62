// Makes elements. What comes from the cluster only ever becomes text or an
// attribute's value, never markup.

const SVG = "http://www.w3.org/2000/svg";

function fill(node, given, children) {
  for (const [name, value] of Object.entries(given ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (typeof value === "function") node.addEventListener(name, value);
    else node.setAttribute(name, value === true ? "" : value);
  }
  node.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return node;
}

export const el = (tag, given, ...children) => fill(document.createElement(tag), given, children);
export const svg = (tag, given, ...children) => fill(document.createElementNS(SVG, tag), given, children);
export const by = (id) => document.getElementById(id);

// Touches the page only where something changed: most of it does not, most of the time.
export function say(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

// Browsers break lines at hyphens, which splits host names. This keeps hyphenated words whole.
export const unbroken = (text) => text.split(/(\S+-\S+)/).map((part, i) => (i % 2 ? el("span", { class: "name" }, part) : part));

export function sayUnbroken(node, text) {
  if (node.textContent !== text) node.replaceChildren(...unbroken(text));
}

const ruler = document.createElement("canvas").getContext("2d");

// The width of a bold label in pixels. A canvas has no tabular figures, so each digit is measured as a zero.
export function labelWidth(text, size) {
  ruler.font = `600 ${size}px ${getComputedStyle(document.body).fontFamily}`;
  return Math.ceil(ruler.measureText(text.replace(/[\d-]/g, "0")).width * 1.02);
}

export function set(node, name, value) {
  if (node.getAttribute(name) !== String(value)) node.setAttribute(name, value);
}

export const calm = matchMedia("(prefers-reduced-motion: reduce)");

// One child of `parent` for each item, kept while the item stays: focus and motion survive.
export function keyed(parent, items, key, make, update) {
  parent.kept ??= new Map();
  const gone = new Set(parent.kept.keys());
  for (const item of items) {
    const id = key(item);
    gone.delete(id);
    let node = parent.kept.get(id);
    if (!node) {
      node = make(item);
      parent.kept.set(id, node);
      parent.append(node);
    }
    update?.(node, item);
  }
  for (const id of gone) {
    parent.kept.get(id).remove();
    parent.kept.delete(id);
  }
}

const head = (names) => el("thead", {}, el("tr", {}, names.map((name) => el("th", { scope: "col" }, name))));
export const table = (name, columns, rows) => el("div", { class: "wide", tabindex: 0, role: "region", "aria-label": name }, el("table", {}, el("caption", {}, name), head(columns), el("tbody", {}, rows)));

// Shows `parts` in `parent`, and keeps the focus and the scroll position of each table.
export function replaceTables(parent, parts) {
  if (parent.textContent === parts.map((part) => part.textContent).join("")) return;
  const controls = () => [...parent.querySelectorAll(".wide, summary")];
  const before = controls().map((node) => [node.scrollLeft, node === document.activeElement]);
  parent.replaceChildren(...parts);
  for (const [i, node] of controls().slice(0, before.length).entries()) {
    node.scrollLeft = before[i][0];
    if (before[i][1]) node.focus({ preventScroll: true });
  }
}

const unfolded = new Set();

// Hides `content` behind `summary`. The reader's choice outlasts a redraw.
export function fold(key, summary, content) {
  const toggle = (event) => (event.target.open ? unfolded.add(key) : unfolded.delete(key));
  return el("details", { open: unfolded.has(key), toggle }, el("summary", {}, summary), content);
}
