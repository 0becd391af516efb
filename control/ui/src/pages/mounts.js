// The mounts, with the latency and the errors of their under-stores.

import { get } from "../api.js";
import { Badge, Button, IconButton, PageHeader, Pending } from "../components/elements.js";
import { Table } from "../components/table.js";
import { NONE, bytes, count, latency, plural } from "../format.js";
import { useRole } from "../identity.js";
import { fileLink } from "../router.js";
import { useLiveQuery } from "../store.js";
import { html } from "../vendor/preact.js";
import { addMount, changeMount, checkMount, removeMount } from "./mount-dialogs.js";

const latencies = (mount) => Object.entries(mount.under_store.latencies);
const failures = (mount) => Object.entries(mount.under_store.failures).filter(([, number]) => number > 0);

const STATE_TONES = { Mounted: "good", "Read-only": "neutral", Failing: "danger", Degraded: "danger" };

function state(mount) {
  if (mount.degraded_reason) return "Degraded";
  if (mount.failure || mount.under_store.breaker !== "closed") return "Failing";
  return mount.read_only ? "Read-only" : "Mounted";
}

const operationLatency = ([operation, { p50_us, p99_us }]) => html`
  <div><span class="muted">${operation}</span> ${latency(p50_us)} / ${latency(p99_us)}</div>`;

const COLUMNS = [
  {
    title: "Mount",
    value: (mount) => `${mount.path} ${mount.uri}`,
    show: (_, { path, uri }) => html`<a href=${fileLink(path)}><strong>${path}</strong><small>${uri}</small></a>`,
  },
  {
    title: "State",
    value: state,
    show: (name, mount) => html`
      <${Badge} tone=${STATE_TONES[name]}>${name}<//>
      <small>${mount.degraded_reason ?? mount.failure ?? mount.under_store.breaker_reason}</small>`,
  },
  {
    title: "Latency p50 / p99",
    class: "number",
    value: (mount) => Math.max(0, ...latencies(mount).map(([, { p99_us }]) => p99_us)),
    show: (slowest, mount) => (slowest ? latencies(mount).map(operationLatency) : NONE),
  },
  {
    title: "Requests",
    class: "number",
    value: ({ under_store }) => under_store.read_requests + under_store.other_requests,
    show: count,
  },
  {
    title: "Errors",
    class: "number",
    value: (mount) => failures(mount).reduce((sum, [, number]) => sum + number, 0),
    show: (total, mount) => html`
      ${count(total)}
      ${failures(mount).map(([kind, number]) => html`<small>${count(number)} ${kind.replace("_", " ")}</small>`)}`,
  },
  { title: "Read", class: "number", value: (mount) => mount.under_store.read_bytes, show: bytes },
  { title: "Written", class: "number", value: (mount) => mount.under_store.write_bytes, show: bytes },
];

const ACTIONS = {
  title: "Actions",
  class: "number",
  show: (_, mount) => html`
    <${IconButton} icon="Stethoscope" label="Check ${mount.path}" onClick=${() => checkMount(mount)} />
    <${IconButton} icon="Pencil" label="Change ${mount.path}" onClick=${() => changeMount(mount)} />
    <${IconButton} icon="Trash2" label="Remove ${mount.path}" onClick=${() => removeMount(mount)}
      disabled=${mount.path === "/"} />`,
};

export function Mounts() {
  const { data: mounts, error } = useLiveQuery((signal) => get("/mounts", {}, signal), []);
  const isAdministrator = useRole("administrator");
  const columns = isAdministrator ? [...COLUMNS, ACTIONS] : COLUMNS;
  return html`
    <${PageHeader} title="Mounts" subtitle="The folders, buckets and file systems behind the namespace">
      ${isAdministrator && html`<${Button} tone="good" icon="Plus" onClick=${addMount}>Add mount<//>`}
    <//>
    ${
      mounts
        ? html`<${Table} title=${plural(mounts.length, "mount")} columns=${columns} rows=${mounts} />`
        : html`<${Pending} error=${error} />`
    }`;
}
