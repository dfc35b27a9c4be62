// The line to the cluster: events of the agent that served this page. When that
// one is silent the other members are asked in turn, and it again now and then,
// as only it takes this browser's word for a change.

const EVENTS = ["agent", "status", "history", "settings", "drill", "vitals"];
// An agent speaks once a second at least.
const SILENCE_MS = 3500;
const CONNECT_MS = 2000;
const AGAIN_MS = 500;
const HOME_MS = 5000;

export function watch({ heard, lost }) {
  const line = { source: null, at: 0, live: false, home: true, others: [], next: 0, asked: 0 };

  function connect(address) {
    line.source?.close();
    line.home = address === null;
    line.live = false;
    line.at = performance.now();
    const source = new EventSource(`${line.home ? "." : `${location.protocol}//${address}`}/v1/events`);
    for (const name of EVENTS) {
      source.addEventListener(name, (event) => {
        if (source !== line.source) return;
        line.at = performance.now();
        line.live = true;
        heard(name, JSON.parse(event.data), line.home ? null : address);
      });
    }
    source.addEventListener("error", () => source === line.source && fail());
    line.source = source;
  }

  function fail() {
    line.source?.close();
    line.source = null;
    lost(line.live);
    line.live = false;
    const candidates = [null, ...line.others];
    line.next = (line.next + 1) % candidates.length;
    setTimeout(() => line.source ?? connect(candidates[line.next]), AGAIN_MS);
  }

  // A page from another member can't ask its own agent for more than whether it is there.
  async function lookHome() {
    line.asked = performance.now();
    const answer = await fetch("v1/session", { signal: AbortSignal.timeout(CONNECT_MS) }).catch(() => null);
    if (answer?.ok && !line.home) {
      line.next = 0;
      connect(null);
    }
  }

  setInterval(() => {
    const silent = performance.now() - line.at;
    if (line.source && silent > (line.live ? SILENCE_MS : CONNECT_MS)) fail();
    else if (line.live && !line.home && performance.now() - line.asked > HOME_MS) lookHome();
  }, 250);

  // A page that is kept for the back button would keep its connection, and a browser has six to a host.
  addEventListener("pagehide", () => line.source?.close());
  addEventListener("pageshow", (event) => event.persisted && connect(null));

  connect(null);
  return { others: (addresses) => (line.others = addresses) };
}
