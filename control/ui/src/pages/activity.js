// Shows calls and their waits by user, client, mount and directory.

import { get } from "../api.js";
import { Empty, PageHeader, Pending } from "../components/elements.js";
import { Table } from "../components/table.js";
import { NONE, count, latency, percent, rate, visible } from "../format.js";
import { useRole } from "../identity.js";
import { fileLink } from "../router.js";
import { useLiveQuery } from "../store.js";
import { html } from "../vendor/preact.js";

const UPDATE_INTERVAL_MS = 2000;
const WAITS = { master_us: "Master", worker_us: "Worker", store_us: "Store" };

const showName = (name) => html`<strong>${visible(name)}</strong>`;
const showPath = (path) => html`<a href=${fileLink(path)}>${visible(path)}</a>`;

const TABLES = [
  { key: "users", title: "Users", column: "User", show: showName },
  { key: "clients", title: "Clients", column: "Client", show: showName },
  { key: "mounts", title: "Mounts", column: "Mount", show: showPath },
  { key: "directories", title: "Hottest directories", column: "Directory", show: showPath },
];

const longestWait = (row) => Object.keys(WAITS).reduce((one, other) => (row[other] > row[one] ? other : one));

function columns({ column, show }, seconds) {
  const number = (title, value, show) => ({ title, class: "number", value, show });
  const showWait = (share, row) => (share > 0 ? `${WAITS[longestWait(row)]} ${percent(share)}` : NONE);
  return [
    {
      title: column,
      value: ({ name, user }) => `${name} ${user ?? ""}`,
      show: (_, { name, user }) => html`${show(name)}${user && html`<small>${user}</small>`}`,
    },
    number(
      "Calls",
      (row) => row.calls / seconds,
      (calls) => `${calls < 10 ? calls.toFixed(1) : count(calls)}/s`,
    ),
    number("Read", (row) => row.read_bytes / seconds, rate),
    number("Written", (row) => row.written_bytes / seconds, rate),
    number("Hit ratio", (row) => row.hit_ratio, percent),
    number("Mean", (row) => row.total_us / row.calls, latency),
    number("99% below", (row) => row.p99_us, latency),
    number("Waits for", (row) => row[longestWait(row)] / 1e6 / seconds, showWait),
  ];
}

export function Activity() {
  const { data, error } = useLiveQuery((signal) => get("/activity", {}, signal), [], UPDATE_INTERVAL_MS);
  const whose = useRole("superuser") ? "The calls of all programs" : "The calls of your programs";
  const header = html`<${PageHeader} title="Activity" subtitle="${whose} in the last 5 to 10 seconds" />`;
  if (!data) return html`${header}<${Pending} error=${error} />`;
  if (data.users.length === 0) {
    return html`${header}<${Empty} icon="Activity" title="No calls">Programs appear here while they use files.<//>`;
  }
  const table = (kind) => html`
    <${Table} title=${kind.title} columns=${columns(kind, data.interval_ms / 1000)} rows=${data[kind.key]}
      sortedBy=${1} descending />`;
  return html`
    ${header}${TABLES.map(table)}
    <p class="muted">
      “Waits for” names the longest wait, as a share of the time. Calls in parallel can take it past 100%.
    </p>`;
}
