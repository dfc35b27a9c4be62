// Work on a host: its member leaves the commit rule and does not come to lead, so
// that its server may be stopped; and comes back when the work is done.

import { allowed, ask, begin, forget } from "./actions.js";
import { by, el, set } from "./dom.js";
import { roleName } from "./lanes.js";
import { answers, button, buttons, close, open, refusal } from "./sheet.js";
import { exact, sentence } from "./words.js";

// How it ended, in words; nothing while it goes on.
const settled = (node, on) => (entries, status) => {
  const member = status.members.find((m) => m.name === node);
  if (!member) return `${node} is no longer a member.`;
  if (!on) return member.maintenance ? null : `Done: maintenance has ended. ${node} returns to service when it has caught up.`;
  if (member.maintenance && !member.sync && member.role !== "leader") return `Done: ${node} is in maintenance and can be stopped.`;
  // Maintenance of the primary is a scheduled operation. It failed if it left the schedule without taking effect.
  const [scheduled, ...later] = entries.filter((e) => e.mark === "plan");
  const failed = !member.maintenance && later.length > 0 && !status.plans.some((p) => p.at_ms <= scheduled.at_ms);
  return failed ? sentence(later.at(-1).what) : null;
};

export function maintenance(state) {
  return allowed(state, () => {
    const members = state.status.members;
    const told = el("div", { "aria-live": "polite" });
    const go = button("Start maintenance", () => start(), { class: "first", id: "go", disabled: true });
    let picked = null;
    const path = (m) => `/v1/members/${m.name}/maintenance`;
    const start = async () => {
      const on = !picked.maintenance;
      go.disabled = true;
      begin(`Maintenance of ${picked.name}`, state, settled(picked.name, on));
      await ask("POST", path(picked), { on }).catch((problem) => {
        forget();
        open("Maintenance", refusal(problem), buttons(button("Close", close)));
      });
    };
    const pick = async (member) => {
      picked = member;
      go.disabled = true;
      go.textContent = member.maintenance ? "End maintenance" : "Start maintenance";
      try {
        const said = await ask("POST", path(member), { on: !member.maintenance, dry_run: true });
        if (picked !== member) return;
        told.replaceChildren(foreseen(member, sentence(said.said)));
        go.disabled = false;
      } catch (problem) {
        if (picked === member) told.replaceChildren(refusal(problem));
      }
    };
    const choice = (m) => {
      const input = el("input", { type: "radio", name: "of", value: m.name, change: () => pick(m) });
      return el("label", { class: "choice" }, input, el("b", {}, m.name), el("span", { class: "soft" }, m.maintenance ? "in maintenance" : roleName(m, state.status)));
    };
    open("Maintenance", el("fieldset", {}, el("legend", {}, "Select a member to start or end its maintenance."), members.map(choice)), told, buttons(go, button("Cancel", close)));
  });
}

function foreseen(member, said) {
  if (member.maintenance) return answers([["Effect", said]]);
  const cost = member.role === "leader" ? "Writes wait for about half a second during the switchover. " : "";
  return answers([
    ["Effect", said],
    ["Impact", `${cost}The member cannot be promoted or act as a synchronous standby until maintenance ends.`],
  ]);
}

// What is still to be restarted, and what is planned.
export function drawUpkeep(status) {
  const restarts = status.restarts?.length ? [`Pending restarts: ${status.restarts.join(", ")}.`] : [];
  const plans = (status.plans ?? []).map((p) => `Scheduled for ${exact(p.at_ms).split(".")[0]}: ${p.what}.`);
  const running = (status.operations ?? []).map((o) => `In progress: ${o.kind}, ${o.step}${o.detail ? ` (${o.detail})` : ""}.`);
  const lines = running.concat(restarts, plans);
  const list = by("operations");
  set(list, "data-lines", lines.length);
  if (list.kept_words === lines.join("\n")) return;
  list.kept_words = lines.join("\n");
  list.replaceChildren(...lines.map((line) => el("li", {}, line)));
}
