// The owner, mode and ACLs that are in force at a path. Mode and ACL have a form each, because each changes the other.

import { get, patch, put } from "../../api.js";
import { changedFields, openDialog } from "../../components/dialog.js";
import { Button, Facts, Field, IconButton, Pending } from "../../components/elements.js";
import { NONE, splitList, visible } from "../../format.js";
import { hasRole, useUser } from "../../identity.js";
import { useQuery } from "../../store.js";
import { html } from "../../vendor/preact.js";

const octal = (mode) => mode.toString(8).padStart(3, "0");
const isMask = (entry) => entry.startsWith("mask:");

/** The rights of an entry such as `user:ada:rwx`, if the mask of its ACL takes some away. */
function maskedRights(entry, acl) {
  const [rights, mask] = [entry, acl.find(isMask) ?? "rwx"].map((text) => text.slice(-3));
  const left = rights.replace(/./g, (letter, index) => (mask[index] === "-" ? "-" : letter));
  return !/^(user|other)::/.test(entry) && left !== rights && left;
}

/** Leaves out a mask that has no effect, so that it does not limit the entries that the user adds. */
function editableText(acl) {
  const hasEffect = acl.some((entry) => maskedRights(entry, acl));
  return acl.filter((entry) => hasEffect || !isMask(entry)).join("\n");
}

const tagOf = (entry) => entry.slice(0, entry.lastIndexOf(":"));

/** Applies the lines that the user has changed to the ACL as it is now, which somebody else may have changed too. */
function editedAcl(before, after, now) {
  const changed = after.filter((entry) => !before.includes(entry));
  const replaced = [...changed, ...before.filter((entry) => !after.includes(entry))].map(tagOf);
  return after.length === 0 ? [] : [...now.filter((entry) => !replaced.includes(tagOf(entry))), ...changed];
}

function changeOwnerAndMode(target, { owner, group, mode }, user) {
  const before = { owner: owner ?? "", group: group ?? "", mode: octal(mode) };
  openDialog({
    title: `Owner and mode of ${visible(target.path)}`,
    action: "Save",
    body: html`
      ${hasRole(user, "superuser") && html`<${Field} label="Owner" name="owner" defaultValue=${before.owner} />`}
      <${Field} label="Group" name="group" defaultValue=${before.group} />
      <${Field} label="Mode" name="mode" defaultValue=${before.mode} required pattern="[0-7]{3,4}" inputmode="numeric"
        hint="A digit each for owner, group and others: the sum of 4 (read), 2 (write) and 1 (enter)." />`,
    async submit(fields) {
      const changed = changedFields(fields, before).map(([name, text]) => [name, text.trim()]);
      if (changed.length > 0) await patch("/permissions", { path: target.path, ...Object.fromEntries(changed) });
      showPermissions(target);
    },
  });
}

function changeAcl(target, permissions) {
  const before = { access: editableText(permissions.access), default: editableText(permissions.default) };
  const field = (name, label, hint) =>
    html`<${Field} as="textarea" rows="5" name=${name} label=${label} hint=${hint} defaultValue=${before[name]} />`;
  openDialog({
    title: `ACL of ${visible(target.path)}`,
    action: "Save",
    body: html`
      ${field("access", "ACL", "One entry on each line, such as user:ada:rw- or group:ml:r-x.")}
      ${target.kind === "directory" && field("default", "Default ACL", "New files and folders in it get these entries.")}`,
    async submit(fields) {
      const now = await get("/permissions", { path: target.path });
      const changed = changedFields(fields, before).map(([name, text]) => [
        name,
        editedAcl(...[before[name], text, editableText(now[name])].map((lines) => splitList(lines))),
      ]);
      if (changed.length > 0) await put("/acl", { path: target.path, ...Object.fromEntries(changed) });
      showPermissions(target);
    },
  });
}

const entries = (acl) =>
  acl.map((entry) => {
    const left = maskedRights(entry, acl);
    return html`<div>${left && html`<small>masked to ${left} </small>`}<code>${entry}</code></div>`;
  });

function Permissions({ target }) {
  const user = useUser();
  const { data, error } = useQuery((signal) => get("/permissions", { path: target.path }, signal), []);
  if (!data) return html`<${Pending} error=${error} />`;
  const facts = {
    Owner: visible(data.owner ?? NONE),
    Group: visible(data.group ?? NONE),
    Mode: octal(data.mode),
    ACL: entries(data.access),
    "Default ACL": data.default.length > 0 && entries(data.default),
  };
  return html`
    <${Facts} facts=${facts} />
    ${
      hasRole(user, user.name === data.owner ? "writer" : "superuser")
        ? html`
          <div class="row">
            <${Button} icon="Pencil" onClick=${() => changeOwnerAndMode(target, data, user)}>Change owner and mode<//>
            <${Button} icon="Pencil" onClick=${() => changeAcl(target, data)}>Change ACL<//>
          </div>`
        : html`<small>Only a writer who owns it, or a superuser, can change them.</small>`
    }`;
}

const showPermissions = (target) =>
  openDialog({ title: `Permissions of ${visible(target.path)}`, body: html`<${Permissions} target=${target} />` });

export const PermissionsButton = ({ path, kind }) =>
  html`<${IconButton} icon="LockKeyhole" label="Permissions" onClick=${() => showPermissions({ path, kind })} />`;
