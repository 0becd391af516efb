// The settings of the master, with the source of each value.

import { get } from "../api.js";
import { Badge, Notice, PageHeader, Pending, Prose } from "../components/elements.js";
import { Table } from "../components/table.js";
import { NONE } from "../format.js";
import { useRole } from "../identity.js";
import { useQuery } from "../store.js";
import { html } from "../vendor/preact.js";

const COLUMNS = [
  {
    title: "Setting",
    class: "half",
    value: (setting) => `${setting.name} ${setting.description}`,
    show: (_, { name, description }) => html`<strong>${name}</strong><small><${Prose} text=${description} /></small>`,
  },
  {
    title: "Value",
    value: (setting) => setting.values.join(" "),
    show: (text, { values }) => (text ? values.map((value) => html`<div><code>${value}</code></div>`) : NONE),
  },
  {
    title: "Source",
    value: (setting) => setting.source,
    show: (source, { variable }) => html`
      <${Badge} tone=${source === "default" ? "neutral" : "good"}>${source}<//>
      ${source === "environment" && html`<small>${variable}</small>`}`,
  },
];

function Settings() {
  const { data, error } = useQuery((signal) => get("/config", {}, signal), []);
  return data
    ? html`<${Table} title="Settings" columns=${COLUMNS} rows=${data} />`
    : html`<${Pending} error=${error} />`;
}

const Restricted = () => html`
  <${Notice} tone="neutral" title="Only administrators can see the configuration"
    advice=${"Sign in with the cluster's `token` or that of an administrator."} />`;

export const Configuration = () => html`
  <${PageHeader} title="Configuration" subtitle="Flags override the environment, which overrides the file" />
  <${useRole("administrator") ? Settings : Restricted} />`;
