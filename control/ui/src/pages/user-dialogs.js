// Adding, changing and removing a user; making and revoking a token.

import { get, post, put, remove } from "../api.js";
import { changedFields, openDialog } from "../components/dialog.js";
import { Checkbox, Field, Notice } from "../components/elements.js";
import { announce } from "../components/toasts.js";
import { DAY_MS, splitList, visible } from "../format.js";
import { ROLES } from "../identity.js";
import { html, useState } from "../vendor/preact.js";

function UserFields({ user }) {
  const [role, setRole] = useState(user.role);
  return html`
    <${Field} as="select" label="Role" name="role" value=${role} hint=${ROLES[role]}
      onChange=${(event) => setRole(event.target.value)}>
      ${Object.keys(ROLES).map((name) => html`<option value=${name}>${name}</option>`)}
    <//>
    <${Field} label="Groups" name="groups" defaultValue=${user.groups.join(", ")}
      hint="With commas between them. New files get the first." />
    <${Checkbox} label="May act for other users" name="impersonates" defaultChecked=${user.can_impersonate} />`;
}

const userOf = ({ name, role, groups, impersonates }) => ({
  name: name.trim(),
  role,
  groups: splitList(groups),
  can_impersonate: Boolean(impersonates),
});

export function addUser() {
  openDialog({
    title: "Add a user",
    action: "Add",
    body: html`<${Field} label="Name" name="name" required /><${UserFields} user=${{ role: "writer", groups: [] }} />`,
    async submit(fields) {
      await post("/users", userOf(fields));
      announce(`Added ${fields.name}, who needs a token to sign in`);
    },
  });
}

export function changeUser(user) {
  openDialog({
    title: `Change ${user.name}`,
    action: "Save",
    body: html`<${UserFields} user=${user} />`,
    async submit(fields) {
      // The request replaces the whole user, whom somebody else may have changed since the dialog was opened.
      const now = (await get("/users")).find(({ name }) => name === user.name) ?? user;
      const changed = changedFields(userOf({ ...fields, name: user.name }), user);
      await put("/users", { ...now, ...Object.fromEntries(changed) });
    },
  });
}

export function removeUser({ name }) {
  openDialog({
    title: `Remove ${name}?`,
    action: "Remove",
    tone: "danger",
    body: html`<p>All tokens of <strong>${name}</strong> stop working. The files stay, and belong to the next user of this name.</p>`,
    submit: () => remove("/users", { name }),
  });
}

function showToken(name, token) {
  openDialog({
    title: `The new token of ${name}`,
    body: html`
      <${Notice} tone="warning" title="Copy it now: it cannot be shown again" />
      <${Field} label="Token" value=${token} readonly onFocus=${(event) => event.target.select()}
        hint="It signs in here. Programs read it from the file in CITIUS_TOKEN_FILE." />`,
  });
}

export function addToken({ name }) {
  openDialog({
    title: `New token for ${name}`,
    action: "Create",
    body: html`
      <${Field} label="Note" name="note" placeholder="laptop" hint="Helps to find it when it must be revoked." />
      <${Field} label="Expires after days" name="days" type="number" min="0.01" max="36500" step="any" defaultValue="90"
        hint="Leave it empty for a token that lasts until it is revoked." />`,
    async submit({ note, days }) {
      const { token } = await post("/tokens", {
        user: name,
        note,
        lifetime_ms: days ? Math.round(days * DAY_MS) : null,
      });
      showToken(name, token);
    },
  });
}

export function revokeToken({ id, user, note }) {
  openDialog({
    title: `Revoke a token of ${user}?`,
    action: "Revoke",
    tone: "danger",
    body: html`<p>Programs and browsers that use <code>${id}</code>${note && ` (${visible(note)})`} lose their access at once.</p>`,
    submit: () => remove("/tokens", { id }),
  });
}
