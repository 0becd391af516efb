// Lineage records: their graph, their list, and the record that the address names.

import { get, post, remove } from "../../api.js";
import { openDialog } from "../../components/dialog.js";
import { Badge, Button, Card, Empty, Facts, Notice, PageHeader, Pending } from "../../components/elements.js";
import { Table } from "../../components/table.js";
import { announce, track } from "../../components/toasts.js";
import { NONE, bytes, count, duration, latency, plural, sentence } from "../../format.js";
import { fileLink, redirect } from "../../router.js";
import { useLiveQuery } from "../../store.js";
import { html } from "../../vendor/preact.js";
import { Graph, recordLink, toneOf } from "./graph.js";

const GRAPH_RECORDS_MAX = 200;

const time = (ms) => (ms < 120_000 ? latency(ms * 1000 || NaN) : duration(ms / 1000));
const recovery = ({ recovery_ms }) => (recovery_ms === null ? "Unknown" : time(recovery_ms));
const badge = (state) => html`<${Badge} tone=${toneOf(state)}>${state}<//>`;
const links = (items, link) =>
  items.length ? items.map((it) => html`<div><a href=${link(it)}>${it}</a></div>`) : NONE;
const quoted = (word) => (/^[\w./:={}-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

const COLUMNS = [
  { title: "Record", value: (record) => record.id },
  {
    title: "Outputs",
    value: (record) => record.outputs.join(", "),
    show: (outputs, { id }) => html`<a href=${recordLink(id)}><strong>${outputs}</strong></a>`,
  },
  { title: "State", value: (record) => record.state, show: badge },
  { title: "Runner", value: (record) => record.runner },
  { title: "Runs", class: "number", value: (record) => record.runs, show: count },
  {
    title: "Recovery",
    class: "number",
    value: (record) => record.recovery_ms ?? Infinity,
    show: (_, it) => recovery(it),
  },
  { title: "Size", class: "number", value: (record) => record.bytes, show: bytes },
];

const recompute = ({ id }) =>
  track(`Starting record ${id}`, () => post("/lineage/recompute", { id }).then(() => `Started record ${id}`));

function removeRecord({ id, outputs }) {
  openDialog({
    title: `Remove record ${id}?`,
    action: "Remove",
    tone: "danger",
    body: html`<p>The files of <code>${outputs.join(", ")}</code> stay and are persisted, but can no longer be recomputed.</p>`,
    async submit() {
      await remove("/lineage", { id });
      announce(`Removed record ${id}`);
      redirect("#/lineage");
    },
  });
}

function Record({ id }) {
  const { data: record, error } = useLiveQuery((signal) => get("/lineage/record", { id }, signal), [id]);
  if (!record) return html`<${Pending} error=${error} />`;
  const facts = {
    State: badge(record.state),
    Command: html`<code>${record.command.map(quoted).join(" ")}</code>`,
    Runner: record.runner,
    "External id": record.external_id,
    Inputs: links(record.inputs, fileLink),
    "Changed input": record.changed_input,
    Outputs: links(record.outputs, fileLink),
    Size: `${bytes(record.bytes)} in ${plural(record.files, "file")}, ${count(record.lost_files)} lost`,
    Parents: links(record.parents, recordLink),
    Runs: count(record.runs),
    "Recovery time": recovery(record),
    "Recovery bound": time(record.recovery_bound_ms),
  };
  const canRun = ["lost", "failed"].includes(record.state);
  const actions = html`
    <div class="row">
      ${canRun && html`<${Button} tone="good" icon="RefreshCw" onClick=${() => recompute(record)}>Recompute<//>`}
      <${Button} icon="Trash2" onClick=${() => removeRecord(record)}>Remove<//>
    </div>`;
  return html`
    <${Card} title="Record ${id}" aside=${actions} flush>
      <div class="card-body stack lineage-record">
        ${record.failure && html`<${Notice} tone="danger" title=${sentence(record.failure)} />`}
        <${Facts} facts=${facts} />
      </div>
      ${record.log && html`<pre class="preview scroll" tabindex="0">${record.log}</pre>`}
    <//>`;
}

/** Shows the records around the selected one, or else the newest. */
function GraphCard({ records, selected }) {
  const index = records.findIndex(({ id }) => id === selected);
  const shown = records.slice(0, index < 0 ? undefined : index + GRAPH_RECORDS_MAX / 2).slice(-GRAPH_RECORDS_MAX);
  const part =
    shown.length < records.length && html`<span class="muted">Records ${shown[0].id} to ${shown.at(-1).id}</span>`;
  return html`<${Card} title="Graph" aside=${part} flush><${Graph} records=${shown} selected=${selected} /><//>`;
}

export function Lineage({ path }) {
  const { data: records, error } = useLiveQuery((signal) => get("/lineage", {}, signal), []);
  const selected = Number(path.slice(1));
  const empty = html`<${Empty} icon="Workflow" title="No lineage yet">Record a command with <code>citius lineage create</code>.<//>`;
  return html`
    <${PageHeader} title="Lineage" subtitle="Commands whose outputs are recomputed when they are lost" />
    ${records?.length > 0 && html`<${GraphCard} records=${records} selected=${selected} />`}
    ${selected > 0 && html`<${Record} id=${selected} />`}
    ${
      records
        ? html`<${Table} title=${plural(records.length, "record")} columns=${COLUMNS} rows=${records} empty=${empty} />`
        : html`<${Pending} error=${error} />`
    }`;
}
