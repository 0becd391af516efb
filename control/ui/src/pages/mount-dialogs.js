// Adding, checking, changing and removing a mount.

import { patch, post, remove } from "../api.js";
import { openDialog } from "../components/dialog.js";
import { Badge, Checkbox, Field, Notice, Pending, Prose } from "../components/elements.js";
import { announce } from "../components/toasts.js";
import { latency } from "../format.js";
import { useQuery } from "../store.js";
import { html, useState } from "../vendor/preact.js";

const STEP_TONES = { passed: "good", failed: "danger", skipped: "neutral" };

function parseOptions(text) {
  const options = {};
  for (const [index, line] of text.split("\n").entries()) {
    const [, key, value] = /^([^=]+)=(.*)$/.exec(line) ?? [];
    if (key) options[key.trim()] = value.trim();
    else if (line.trim()) throw new Error(`Line ${index + 1} of the options is not of the form key=value`);
  }
  return options;
}

const Options = ({ options = {}, hint }) => html`
  <${Field} as="textarea" label="Options" name="options" rows="4" placeholder="aws_region=eu-central-1" hint=${hint}
    defaultValue=${Object.entries(options)
      .map(([key, value]) => `${key}=${value}\n`)
      .join("")} />`;

export function addMount() {
  openDialog({
    title: "Add a mount",
    action: "Mount",
    body: html`
      <${Field} label="Path" name="path" placeholder="/lake" required hint="Where it appears in the namespace." />
      <${Field} label="Under-store" name="uri" placeholder="s3://bucket/prefix" required
        hint="A URI, or the absolute path of a folder on the cluster's machines." />
      <${Options} hint="One key=value on each line." />
      <${Checkbox} label="Read-only" name="readOnly" />`,
    async submit({ path, uri, options, readOnly }) {
      await post("/mounts", { path, uri, options: parseOptions(options), read_only: Boolean(readOnly) });
      announce(`Mounted ${path}`);
    },
  });
}

export function changeMount({ path, options: before }) {
  openDialog({
    title: `Change ${path}`,
    action: "Save",
    body: html`<${Options} options=${before} hint="One key=value on each line. Hidden secrets stay unless you edit them." />`,
    async submit(fields) {
      const after = parseOptions(fields.options);
      // The server hides secrets. Sending unchanged lines would overwrite them with the placeholder.
      const changed = Object.entries(after).filter(([key, value]) => value !== before[key]?.trim());
      const unset = Object.keys(before).filter((key) => !Object.hasOwn(after, key));
      if (changed.length + unset.length === 0) return;
      await patch("/mounts", { path, options: Object.fromEntries(changed), unset });
      announce(`Changed ${path}`);
    },
  });
}

export function removeMount({ path, uri }) {
  openDialog({
    title: `Remove ${path}?`,
    action: "Remove",
    tone: "danger",
    body: html`<p>It leaves the namespace, with its pins and quotas. The files in <code>${uri}</code> stay.</p>`,
    async submit() {
      await remove("/mounts", { path });
      announce(`Removed ${path}`);
    },
  });
}

const Step = ({ name, result, took_us, words }) => html`
  <li>
    <div class="row spread">
      <span><strong>${name}</strong> <small>${result !== "skipped" && latency(took_us)}</small></span>
      <${Badge} tone=${STEP_TONES[result] ?? "warning"}>${result}<//>
    </div>
    ${result !== "skipped" && html`<p class="muted"><${Prose} text=${words} /></p>`}
  </li>`;

const Report = ({ works, steps }) => html`
  <${Notice} role="status" tone=${works ? "good" : "danger"} title="The under-store ${works ? "works" : "does not work"}" />
  <ol class="stack">${steps.map(Step)}</ol>`;

function Checkup({ path }) {
  const [write, setWrite] = useState(false);
  const { data, error } = useQuery((signal) => post("/mounts/check", { path, write }, signal), [write]);
  return html`
    ${data ? html`<${Report} ...${data} />` : html`<${Pending} error=${error} />`}
    <${Checkbox} label="Also write to a temporary folder" onChange=${(event) => setWrite(event.target.checked)} />`;
}

export const checkMount = ({ path }) => openDialog({ title: `Check ${path}`, body: html`<${Checkup} path=${path} />` });
