// The jobs with their progress, one job with its errors (`#/jobs/12`), and the TTLs.

import { get } from "../api.js";
import {
  Badge,
  Button,
  Card,
  Empty,
  Facts,
  IconButton,
  Notice,
  PageHeader,
  Pending,
  Time,
  seriesColor,
} from "../components/elements.js";
import { Table } from "../components/table.js";
import { bytes, count, duration, latency, plural, sentence } from "../format.js";
import { ForRole } from "../identity.js";
import { fileLink } from "../router.js";
import { useLiveQuery } from "../store.js";
import { html } from "../vendor/preact.js";
import { addJob, addTtl, cancelJob, removeTtl } from "./job-dialogs.js";

const PROGRESS_INTERVAL_MS = 1000;
const STATE_TONES = { succeeded: "good", failed: "danger", cancelling: "warning", cancelled: "warning" };

const capitalized = (word) => word.replace(/^ttl-/, "TTL ").replace(/^./, (letter) => letter.toUpperCase());
const elapsed = (ms) => (ms < 60_000 ? latency(ms * 1000) : duration(ms / 1000));
const canCancel = (job) => ["waiting", "running"].includes(job.state);

/** Bytes also advance within a file, but a free counts only those that were cached. */
function ratio(job) {
  if (job.state === "succeeded") return 1;
  const byBytes = job.found_bytes > 0 && !job.kind.endsWith("free");
  return Math.min(1, (byBytes ? job.bytes / job.found_bytes : job.files / job.found_files) || 0);
}

const PathLink = ({ path }) => html`<a href=${fileLink(path)}>${path}</a>`;

const State = ({ job }) => html`<${Badge} tone=${STATE_TONES[job.state]}>${capitalized(job.state)}<//>`;

const Paths = ({ job: { paths, targets, path_count } }) => html`
  ${paths.map(
    (path, i) => html`<div><${PathLink} path=${path} />${targets[i] && html`<small>to ${targets[i]}</small>`}</div>`,
  )}
  ${path_count > paths.length && html`<small>and ${count(path_count - paths.length)} more</small>`}`;

function Progress({ job }) {
  const total = `${job.listed ? "" : "at least "}${plural(Math.max(job.found_files, job.files), "file")}`;
  return html`
    <div class="stack tight">
      <span>${count(job.files)} of ${total} <span class="muted">· ${bytes(job.bytes)}</span></span>
      <div class="meter"><div style=${{ width: `${100 * ratio(job)}%`, background: seriesColor(0) }} /></div>
    </div>`;
}

const JOB_COLUMNS = [
  {
    title: "Job",
    value: (job) => `${job.id} ${job.kind}`,
    show: (_, { id, kind }) => html`<a href="#/jobs/${id}"><strong>#${id} ${capitalized(kind)}</strong></a>`,
  },
  {
    title: "Paths",
    value: (job) => [...job.paths, ...job.targets].join(" "),
    show: (_, job) => html`<${Paths} job=${job} />`,
  },
  { title: "State", value: (job) => job.state, show: (_, job) => html`<${State} job=${job} />` },
  { title: "Progress", value: ratio, show: (_, job) => html`<${Progress} job=${job} />` },
  { title: "Submitted", class: "number", value: (job) => job.submitted_ms, show: (ms) => html`<${Time} ms=${ms} />` },
  {
    title: "Actions",
    class: "number",
    show: (_, job) => html`
      <${IconButton} icon="X" label="Stop job ${job.id}" disabled=${!canCancel(job)} onClick=${() => cancelJob(job)} />`,
  },
];

const TTL_COLUMNS = [
  { title: "Path", value: (ttl) => ttl.path, show: (path) => html`<${PathLink} path=${path} />` },
  {
    title: "Then",
    value: (ttl) => ttl.action,
    show: (action) => html`<${Badge} tone=${action === "delete" ? "danger" : "neutral"}>${capitalized(action)}<//>`,
  },
  { title: "Ends", class: "number", value: (ttl) => ttl.expires_ms, show: (ms) => html`<${Time} ms=${ms} />` },
  {
    title: "Actions",
    class: "number",
    show: (_, ttl) =>
      html`<${IconButton} icon="X" label="Remove the TTL of ${ttl.path}" onClick=${() => removeTtl(ttl)} />`,
  },
];

const NO_JOBS = html`<${Empty} icon="Zap" title="No jobs yet">Loads, copies and moves appear here.<//>`;

function JobList() {
  const { data: jobs, error } = useLiveQuery((signal) => get("/jobs", {}, signal), [], PROGRESS_INTERVAL_MS);
  const { data: ttls = [] } = useLiveQuery((signal) => get("/ttls", {}, signal), []);
  return html`
    <${PageHeader} title="Jobs" subtitle="Long work that the cluster does by itself">
      <${ForRole} role="writer"><${Button} onClick=${addTtl}>Set TTL<//><//>
      <${Button} tone="good" icon="Plus" onClick=${addJob}>New job<//>
    <//>
    ${
      jobs
        ? html`<${Table} key="jobs" title=${plural(jobs.length, "job")} columns=${JOB_COLUMNS} rows=${jobs} empty=${NO_JOBS} descending />`
        : html`<${Pending} error=${error} />`
    }
    ${ttls.length > 0 && html`<${Table} key="ttls" title=${plural(ttls.length, "TTL")} columns=${TTL_COLUMNS} rows=${ttls} />`}`;
}

function JobDetails({ job }) {
  const facts = {
    State: html`<${State} job=${job} />`,
    Paths: html`<${Paths} job=${job} />`,
    Progress: html`<${Progress} job=${job} />`,
    Submitted: html`<${Time} ms=${job.submitted_ms} />`,
    Took: job.ended_ms && elapsed(job.ended_ms - job.submitted_ms),
    Tasks: count(job.tasks),
    Workers: job.workers.join(", "),
    Retries: job.retry_reason && `${count(job.retries)}; the last: ${job.retry_reason}`,
  };
  const notices = (tone, texts) => texts.map((text) => html`<${Notice} tone=${tone} title=${sentence(text)} />`);
  return html`
    ${notices("warning", job.warnings)}
    <${Card} title=${capitalized(job.kind)}><${Facts} facts=${facts} /><//>
    ${job.failed > 0 && html`<${Card} title=${plural(job.failed, "failure")}>${notices("danger", job.errors)}<//>`}
    ${job.log && html`<${Card} title="Output" flush><pre class="preview scroll" tabindex="0">${job.log}</pre><//>`}`;
}

function Job({ id }) {
  const { data: job, error } = useLiveQuery((signal) => get("/job", { id }, signal), [id], PROGRESS_INTERVAL_MS);
  return html`
    <${PageHeader} title="Job ${id}">
      ${job && canCancel(job) && html`<${Button} icon="X" onClick=${() => cancelJob(job)}>Stop job<//>`}
    <//>
    ${job ? html`<${JobDetails} job=${job} />` : html`<${Pending} error=${error} />`}`;
}

export const Jobs = ({ path }) => (path === "/" ? html`<${JobList} />` : html`<${Job} id=${path.slice(1)} />`);
