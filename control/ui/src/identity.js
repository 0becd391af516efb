// The user who is signed in. Pages leave out what the role forbids; the master decides about everything else.

import { get, session } from "./api.js";
import { useLiveQuery } from "./store.js";
import { createContext, html, useContext, useMemo, useRef } from "./vendor/preact.js";

/** Each role has the rights of those before it. */
export const ROLES = {
  monitor: "Sees the state of the cluster, but no files.",
  reader: "Reads files, as their permissions allow.",
  writer: "Reads and changes files, as their permissions allow.",
  superuser: "Reads and changes all files.",
  administrator: "Changes all files, and manages mounts, quotas and users.",
};

const rank = (role) => Object.keys(ROLES).indexOf(role);

const Identity = createContext();

/** Follows changes of the user. Pages do not wait for it, and begin with the role that the session had at its start. */
export function IdentityProvider({ children }) {
  const known = useRef({ role: session.value?.role === "client" ? "superuser" : session.value?.role });
  known.current = useLiveQuery((signal) => get("/whoami", {}, signal), []).data ?? known.current;
  const user = useMemo(() => known.current, [JSON.stringify(known.current)]);
  return html`<${Identity.Provider} value=${user}>${children}<//>`;
}

/** `{ name, role, groups, can_impersonate }`; only the role is there from the start. */
export const useUser = () => useContext(Identity);

export const hasRole = (user, role) => rank(user.role) >= rank(role);

export const useRole = (role) => hasRole(useUser(), role);

/** Shows its children to users with at least this role. */
export const ForRole = ({ role, children }) => useRole(role) && children;
