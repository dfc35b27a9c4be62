// The applications' side: proxies, their pools, and the clients that wait or are pinned.

import { by, el, replaceTables, table } from "./dom.js";
import { count, lasted } from "./words.js";

// Agents of earlier releases report no counts for a member's proxy.
const number = (n) => (n === undefined ? "–" : count(n));
const row = (cells, waits) => el("tr", { class: waits ? "held" : null }, cells.map((cell) => el("td", {}, cell)));

function waiting(proxy) {
  const parts = [proxy.held && `${count(proxy.held)} held`, proxy.waiting && `${count(proxy.waiting)} waiting`].filter(Boolean);
  return parts.length ? `${parts.join(", ")} for ${lasted(proxy.wait_ms)}` : number(proxy.waiting);
}

function proxyRow(proxy) {
  const { name, listens, clients, active, pinned, servers } = proxy;
  return row([name, listens, number(clients), number(active), waiting(proxy), number(pinned), number(servers)], proxy.held || proxy.waiting);
}

function poolRow(proxy, pool) {
  const name = `${pool.user}@${pool.database}${pool.on_primary ? "" : " (reads)"}`;
  return row([proxy.name, name, ...[pool.clients, pool.active, pool.waiting, pool.servers].map(number)], pool.waiting);
}

function pinRow(proxy, pin) {
  let fate = "unaffected";
  if (pin.on_primary) fate = pin.movable ? "moved" : "disconnected";
  return row([proxy.name, `${pin.user}@${pin.database}`, pin.application, number(pin.clients), pin.reason, fate]);
}

export function drawProxies(status) {
  const proxies = [...(status.proxies ?? []), ...(status.member_proxies ?? [])];
  const rows = (field, make) => proxies.flatMap((proxy) => (proxy[field] ?? []).map((item) => make(proxy, item)));
  const tables = [
    ["Proxies", ["Proxy", "Address", "Clients", "Active", "Waiting", "Pinned", "Server connections"], proxies.map(proxyRow)],
    ["Busiest pools", ["Proxy", "Pool", "Clients", "Active", "Waiting", "Server connections"], rows("pools", poolRow)],
    ["Pinned clients", ["Proxy", "Pool", "Application", "Clients", "Reason", "In a switchover"], rows("pins", pinRow)],
  ];
  replaceTables(by("proxies"), tables.filter((parts) => parts[2].length).map((parts) => table(...parts)));
}
