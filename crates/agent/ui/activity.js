// The sheet that says why the database is slow: who blocks whom, the open transactions and the costliest statements.

import { allowed, ask } from "./actions.js";
import { by, el, replaceTables, table } from "./dom.js";
import { button, buttons, close, open, refusal } from "./sheet.js";
import { count, lasted } from "./words.js";

const REFRESH_MS = 3000;
const HIDDEN = "(needs the role admin)";

function row(cells, statement, waits) {
  const text = el("td", { class: "statement" }, statement);
  return el("tr", { class: waits ? "held" : null }, cells.map((cell) => el("td", {}, cell)), text);
}

function sessionRow({ role, database, application, state, backend, work }) {
  const waits = work.blocked_by.length > 0;
  const wait = waits ? `${work.wait}, blocked by ${work.blocked_by.slice(0, 3).join(" ")}` : (work.wait ?? state);
  const cells = [`${backend.pid} on ${backend.server}`, `${role}@${database}`, application, lasted(work.age_s * 1000), wait];
  return row(cells, work.statement ?? HIDDEN, waits);
}

function statementRow(one) {
  const cells = [lasted(one.total_ms), count(one.calls), `${one.role}@${one.database}`, one.server];
  return row(cells, one.statement ?? `queryid ${one.query_id} ${HIDDEN}`);
}

function describe({ blockers, clients, omitted, costliest, unreachable }) {
  const parts = blockers.map((blocker) => el("p", { class: "blocker" }, blocker.words));
  const columns = ["Process", "Role", "Application", "Age", "Wait", "Statement"];
  parts.push(clients.length ? table("Open transactions", columns, clients.map(sessionRow)) : el("p", {}, "No transaction is open."));
  if (omitted) parts.push(el("p", { class: "soft" }, `${count(omitted)} newer transactions are not shown.`));
  if (costliest.statements.length) {
    parts.push(table("Costliest statements", ["Total", "Calls", "Role", "Server", "Statement"], costliest.statements.map(statementRow)));
  }
  if (costliest.note) parts.push(el("p", { class: "soft" }, costliest.note));
  for (const host of unreachable) parts.push(el("p", { class: "soft" }, `No result from ${host.name}: ${host.error}`));
  return parts;
}

export function activity(state) {
  return allowed(state, async () => {
    const shown = el("div", { class: "activity" }, el("p", { class: "soft" }, "Asking the servers."));
    open("Activity", shown, buttons(button("Close", close)));
    while (shown.isConnected && by("sheet").open) {
      // A redraw would clear the command that the reader is copying.
      if (!document.hidden && getSelection().isCollapsed) {
        replaceTables(shown, await ask("GET", "/v1/activity").then(describe, (problem) => [refusal(problem)]));
      }
      await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    }
    shown.remove();
  });
}
