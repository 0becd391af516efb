// The workers, the devices of their disk tiers, and the masters.

import { Badge, Empty, PageHeader, Pending, Usage, seriesColor } from "../components/elements.js";
import { Table } from "../components/table.js";
import { bytes, count, duration, percent, plural, tierName } from "../format.js";
import { useCluster } from "../live.js";
import { html } from "../vendor/preact.js";

const WORKER_COLUMNS = [
  {
    title: "Worker",
    value: (worker) => `${worker.data} ${worker.id}`,
    show: (_, { data, id, shards }) => html`<strong>${data}</strong><small>${id} · ${plural(shards, "shard")}</small>`,
  },
  {
    title: "State",
    value: (worker) => (worker.live ? "Live" : "Lost"),
    show: (state, { live, seen_ms_ago }) => html`
      <${Badge} tone=${live ? "good" : "danger"}>${state}<//>
      ${!live && html`<small>seen ${duration(seen_ms_ago / 1000)} ago</small>`}`,
  },
  {
    title: "Memory",
    value: (worker) => worker.counters.memory_used_bytes,
    show: (used, { counters }) => html`<${Usage} used=${used} capacity=${counters.memory_capacity_bytes} />`,
  },
  { title: "Pages", value: (worker) => worker.backing },
  {
    title: "Hit ratio",
    class: "number",
    value: ({ counters: { missed_bytes, read_bytes } }) => 1 - missed_bytes / read_bytes,
    show: percent,
  },
  { title: "Read", class: "number", value: (worker) => worker.counters.read_bytes, show: bytes },
  { title: "Written", class: "number", value: (worker) => worker.counters.written_bytes, show: bytes },
  { title: "Evictions", class: "number", value: (worker) => worker.counters.evictions, show: count },
];

const DEVICE_TONES = { Working: "good", Failed: "danger", Hung: "warning", Unknown: "neutral" };

function deviceState({ worker, failure, hung }) {
  if (failure) return "Failed";
  if (!worker.live) return "Unknown";
  return hung ? "Hung" : "Working";
}

const DEVICE_COLUMNS = [
  {
    title: "Device",
    value: (device) => `${device.worker.data} ${device.path}`,
    show: (_, device) => html`<strong>${device.path}</strong><small>${device.worker.data}</small>`,
  },
  {
    title: "State",
    value: deviceState,
    show: (state, device) => html`<${Badge} tone=${DEVICE_TONES[state]}>${state}<//><small>${device.failure}</small>`,
  },
  { title: "Tier", value: (device) => tierName(device.tier) },
  {
    title: "Space",
    value: (device) => device.used_bytes,
    show: (used, device) => html`<${Usage} used=${used} capacity=${device.capacity_bytes} color=${seriesColor(1)} />`,
  },
  { title: "Blocks", class: "number", value: (device) => device.blocks, show: count },
  { title: "Read", class: "number", value: (device) => device.read_bytes, show: bytes },
  { title: "Written", class: "number", value: (device) => device.written_bytes, show: bytes },
];

const ROLE_TONES = { leader: "good", unreachable: "danger" };

const MASTER_COLUMNS = [
  {
    title: "Master",
    value: (master) => master.address,
    show: (address, { id }) => html`<strong>${address}</strong><small>${id}</small>`,
  },
  {
    title: "Role",
    value: ({ role }) => role[0].toUpperCase() + role.slice(1),
    show: (name, { role }) => html`<${Badge} tone=${ROLE_TONES[role] ?? "neutral"}>${name}<//>`,
  },
  { title: "Log entries behind", class: "number", value: (master) => master.lag_entries ?? "unknown" },
];

export function Workers() {
  const { workers, masters } = useCluster() ?? {};
  if (!workers) return html`<${Pending} />`;
  const devices = workers.flatMap((worker) => worker.devices.map((device) => ({ ...device, worker })));
  const noWorkers = html`<${Empty} icon="Server" title="No workers">Start one with <code>citius worker</code>.<//>`;
  const noDevices = html`
    <${Empty} icon="Database" title="No disk tiers">
      To cache more than fits into memory, start with <code>--tier ssd=/nvme0:200GiB</code>.
    <//>`;
  return html`
    <${PageHeader} title="Workers" subtitle="The processes that cache data and serve it" />
    <${Table} title=${plural(workers.length, "worker")} columns=${WORKER_COLUMNS} rows=${workers} empty=${noWorkers} />
    <${Table} title="Devices" columns=${DEVICE_COLUMNS} rows=${devices} empty=${noDevices} />
    <${Table} title=${plural(masters.length, "master")} columns=${MASTER_COLUMNS} rows=${masters} />`;
}
