// Submitting and cancelling a job; setting and removing a TTL.

import { post, put, remove } from "../api.js";
import { openDialog } from "../components/dialog.js";
import { Checkbox, Field } from "../components/elements.js";
import { announce, track } from "../components/toasts.js";
import { DAY_MS } from "../format.js";
import { html, useState } from "../vendor/preact.js";

const KINDS = {
  load: "Load into memory",
  free: "Free from the cache",
  persist: "Persist to the under-store",
  copy: "Copy",
  move: "Move to another mount",
};

function JobFields() {
  const [kind, setKind] = useState("load");
  return html`
    <${Field} as="select" label="Kind" name="kind" value=${kind} onChange=${(event) => setKind(event.target.value)}>
      ${Object.entries(KINDS).map(([name, label]) => html`<option value=${name}>${label}</option>`)}
    <//>
    <${Field} label="Path" name="path" placeholder="/data/train" required hint="A file, or a directory with its contents." />
    ${
      ["copy", "move"].includes(kind) &&
      html`
      <${Field} label="New path" name="target" placeholder="/archive/train" required />
      <${Checkbox} label="Replace existing files" name="overwrite" />`
    }`;
}

export function addJob() {
  openDialog({
    title: "Start a job",
    action: "Start",
    body: html`<${JobFields} />`,
    async submit({ kind, path, target, overwrite }) {
      const job = await post("/jobs", {
        kind,
        paths: [path],
        targets: target && [target],
        overwrite: Boolean(overwrite),
      });
      announce(`Submitted job ${job.id}`);
    },
  });
}

export function cancelJob({ id, kind, paths }) {
  openDialog({
    title: `Stop job ${id}?`,
    action: "Stop",
    tone: "danger",
    body: html`<p>The ${kind} job for <strong>${paths[0]}</strong> is cancelled. Files that it has finished stay as they are.</p>`,
    submit: () => post("/job/cancel", { id }),
  });
}

export function addTtl() {
  openDialog({
    title: "Set a time to live",
    action: "Set",
    body: html`
      <${Field} label="Path" name="path" placeholder="/data/train" required />
      <${Field} label="Days" name="days" type="number" min="0.01" max="366" step="any" defaultValue="7" required
        hint="Then its files are dropped from the cache." />
      <${Checkbox} label="Also delete it and its contents from the under-store" name="deletes" />`,
    async submit({ path, days, deletes }) {
      const body = { path, ttl_ms: Math.round(days * DAY_MS), action: deletes ? "delete" : "free" };
      await put("/ttls", body);
      announce(`Set the TTL of ${path}`);
    },
  });
}

export const removeTtl = ({ path }) =>
  track(`Removing the TTL of ${path}`, () => remove("/ttls", { path }).then(() => `Removed the TTL of ${path}`));
