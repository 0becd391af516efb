// Users and their tokens. Administrators see all of them, and other users their own.

import { get } from "../api.js";
import { Badge, Button, Empty, IconButton, PageHeader, Pending, Time } from "../components/elements.js";
import { Table } from "../components/table.js";
import { NONE, bytes, count, plural, visible } from "../format.js";
import { hasRole, useRole, useUser } from "../identity.js";
import { useLiveQuery } from "../store.js";
import { html } from "../vendor/preact.js";
import { addToken, addUser, changeUser, removeUser, revokeToken } from "./user-dialogs.js";

const BUILT_IN = new Map([
  ["admin", "Built in: the cluster's token"],
  ["client", "Built in: the client token"],
]);

const USER_COLUMNS = [
  {
    title: "User",
    value: (user) => user.name,
    show: (name) => html`<strong>${name}</strong><small>${BUILT_IN.get(name)}</small>`,
  },
  {
    title: "Role",
    value: (user) => user.role,
    show: (role, user) => html`
      <${Badge} tone=${hasRole(user, "superuser") ? "warning" : "neutral"}>${role}<//>
      ${user.can_impersonate && html`<small>May act for others</small>`}`,
  },
  { title: "Groups", value: (user) => user.groups.join(", ") || NONE },
];

const USER_ACTIONS = {
  title: "Actions",
  class: "number",
  show: (_, user) => html`
    <${IconButton} icon="KeyRound" label="New token for ${user.name}" onClick=${() => addToken(user)} />
    <${IconButton} icon="Pencil" label="Change ${user.name}" onClick=${() => changeUser(user)}
      disabled=${user.name === "admin"} />
    <${IconButton} icon="Trash2" label="Remove ${user.name}" onClick=${() => removeUser(user)}
      disabled=${BUILT_IN.has(user.name)} />`,
};

const TOKEN_COLUMNS = [
  { title: "User", value: (token) => token.user, show: (name) => html`<strong>${name}</strong>` },
  { title: "Id", value: (token) => token.id, show: (id) => html`<code>${id}</code>` },
  { title: "Note", value: (token) => visible(token.note) || NONE },
  {
    title: "Expires",
    value: (token) => token.expires_ms ?? Infinity,
    show: (ms) => (Number.isFinite(ms) ? html`<${Time} ms=${ms} />` : "Never"),
  },
  {
    title: "Actions",
    class: "number",
    show: (_, token) =>
      html`<${IconButton} icon="Trash2" label="Revoke ${token.id}" onClick=${() => revokeToken(token)} />`,
  },
];

const amount = (value, use) => (use.limit.endsWith("-bytes") ? bytes(value) : count(value));

const USAGE_COLUMNS = [
  {
    title: "Limit",
    value: (use) => use.limit,
    show: (name, use) => html`<code>${name}</code><small>${use.description}</small>`,
  },
  { title: "Held by", value: (use) => use.user },
  { title: "Used", class: "number", value: (use) => use.used, show: amount },
  { title: "Allowed", class: "number", value: (use) => use.allowance, show: amount },
  { title: "Size", class: "number", value: (use) => use.size, show: amount },
];

// Administrators see the largest users of each limit.
function Usage() {
  const { name } = useUser();
  const user = useRole("administrator") ? undefined : name;
  const { data } = useLiveQuery(
    async (signal) => (name ? get("/usage", user ? { user } : {}, signal) : []),
    [name, user],
  );
  const rows = data?.filter((use) => use.used > 0) ?? [];
  return rows.length > 0 && html`<${Table} title="Shared limits" columns=${USAGE_COLUMNS} rows=${rows} />`;
}

const NO_TOKENS = html`<${Empty} icon="KeyRound" title="No tokens yet">An administrator makes them for each user.<//>`;

function List({ route, noun, ...table }) {
  const { data, error } = useLiveQuery((signal) => get(route, {}, signal), [route]);
  return data
    ? html`<${Table} title=${plural(data.length, noun)} rows=${data} ...${table} />`
    : html`<${Pending} error=${error} />`;
}

const AllUsers = () => html`
  <${PageHeader} title="Users" subtitle="They may add names to a mount until its root has a mode">
    <${Button} tone="good" icon="Plus" onClick=${addUser}>Add user<//>
  <//>
  <${List} route="/users" noun="user" columns=${[...USER_COLUMNS, USER_ACTIONS]} />`;

function OwnUser() {
  const user = useUser();
  return html`
    <${PageHeader} title="Users" subtitle="Only administrators see other users and make tokens" />
    ${user.name ? html`<${Table} title="Your account" columns=${USER_COLUMNS} rows=${[user]} />` : html`<${Pending} />`}`;
}

export const Users = () => html`
  <${useRole("administrator") ? AllUsers : OwnUser} />
  <${List} route="/tokens" noun="token" columns=${TOKEN_COLUMNS} empty=${NO_TOKENS} />
  <${Usage} />`;
