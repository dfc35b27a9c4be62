// The sheet on which an action says what it will do, and then how it goes. One
// at a time, above a page that goes on behind it.

import { by, el } from "./dom.js";

export function open(title, ...content) {
  const sheet = by("sheet");
  sheet.replaceChildren(el("h2", { id: "sheet-title" }, title), ...content.filter(Boolean));
  if (!sheet.open) sheet.showModal();
}

export const close = () => by("sheet").close();
export const button = (name, click, given) => el("button", { type: "button", click, ...given }, name);
export const buttons = (...all) => el("div", { class: "buttons" }, all);

// Questions and their answers, as a list of terms.
export function answers(pairs) {
  return el("dl", {}, pairs.map(([question, answer]) => [el("dt", {}, question), el("dd", {}, answer)]));
}

export function refusal(problem) {
  const code = problem.code ? el("code", {}, problem.code) : null;
  return el("p", { class: "refusal", role: "alert" }, el("b", {}, `${problem.what}. `), `${problem.do}. `, code);
}
