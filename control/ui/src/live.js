// The state of the cluster, kept up to date by the event stream.
//
// A hidden tab closes its stream: browsers allow six connections to a server, so six tabs would block all requests.

import { get, offlineError, request, session } from "./api.js";
import { Store, useStore } from "./store.js";

const HISTORY_MS_MAX = 5 * 60_000;
const RECONNECT_INTERVAL_MS = 2000;
const SILENCE_TIMEOUT_MS = 15_000;

export const cluster = new Store(null);
export const samples = new Store([]);
/** The error that keeps the figures from being current, or null. */
export const outage = new Store(null);

/** The state of the cluster, new each second; null at first. */
export const useCluster = () => useStore(cluster);

let connection;
let timer;

function setSamples(all) {
  samples.set(all.filter((sample) => all.at(-1).time_ms - sample.time_ms < HISTORY_MS_MAX));
}

/** EventSource cannot send a token in a header. The server sends each event as one `data:` line. */
async function* events(signal) {
  const response = await request("GET", "/events", { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    for (const line of lines) if (line.startsWith("data:")) yield JSON.parse(line.slice("data:".length));
  }
}

function apply(event) {
  if (event.type === "unavailable") outage.set(new Error(event.message));
  if (event.type !== "status") return;
  outage.set(null);
  cluster.set(event.cluster);
  if (event.sample) setSamples([...samples.value, event.sample]);
}

function schedule(action, delayMs) {
  clearTimeout(timer);
  timer = setTimeout(action, delayMs);
}

function disconnected() {
  outage.set(offlineError());
  schedule(connect, RECONNECT_INTERVAL_MS);
}

async function connect() {
  clearTimeout(timer);
  connection?.abort();
  if (!session.value || document.hidden) return;
  const { signal } = (connection = new AbortController());
  schedule(disconnected, SILENCE_TIMEOUT_MS);
  try {
    setSamples(await get("/metrics", {}, signal));
    for await (const event of events(signal)) {
      schedule(disconnected, SILENCE_TIMEOUT_MS);
      apply(event);
    }
  } catch {
    // A broken stream is treated like one that has ended.
  }
  if (!signal.aborted) disconnected();
}

export function startLiveUpdates() {
  session.subscribe(connect);
  document.addEventListener("visibilitychange", connect);
  connect();
}
