// The list of pages, and the frame around them.

import { signOut } from "./api.js";
import { CurrentDialog, closeDialog } from "./components/dialog.js";
import { Badge, Failure, Icon, IconButton, Notice, PageHeader } from "./components/elements.js";
import { Toasts } from "./components/toasts.js";
import { hasRole, useUser } from "./identity.js";
import { outage, useCluster } from "./live.js";
import { Activity } from "./pages/activity.js";
import { Configuration } from "./pages/configuration.js";
import { Files } from "./pages/files/index.js";
import { Jobs } from "./pages/jobs.js";
import { Lineage } from "./pages/lineage/index.js";
import { Mounts } from "./pages/mounts.js";
import { Overview } from "./pages/overview.js";
import { Users } from "./pages/users.js";
import { Workers } from "./pages/workers.js";
import { route } from "./router.js";
import { useStore } from "./store.js";
import { setTheme, theme } from "./theme.js";
import { html, useErrorBoundary, useLayoutEffect } from "./vendor/preact.js";

/** Each `view` is a component that gets the `path` of the address. Some pages need a `role`. */
const PAGES = [
  { name: "overview", title: "Overview", icon: "Gauge", view: Overview },
  { name: "activity", title: "Activity", icon: "Activity", view: Activity, role: "reader" },
  { name: "files", title: "Files", icon: "Folder", view: Files, role: "reader" },
  { name: "jobs", title: "Jobs", icon: "Zap", view: Jobs, role: "reader" },
  { name: "workers", title: "Workers", icon: "Server", view: Workers },
  { name: "mounts", title: "Mounts", icon: "Database", view: Mounts },
  { name: "lineage", title: "Lineage", icon: "Workflow", view: Lineage, role: "reader" },
  { name: "users", title: "Users", icon: "Users", view: Users },
  { name: "configuration", title: "Configuration", icon: "SlidersHorizontal", view: Configuration },
];

const HEALTH = {
  healthy: { tone: "good", label: "Healthy" },
  degraded: { tone: "warning", label: "Degraded" },
  unavailable: { tone: "danger", label: "Unavailable" },
};

const NotFound = () => html`<${PageHeader} title="No such page" subtitle="Choose one from the menu." />`;

const canOpen = (user, { role }) => !role || hasRole(user, role);

const Forbidden = ({ title, role }) => html`
  <${PageHeader} title=${title} />
  <${Notice} tone="neutral" title="This page needs the role ${role}" advice="An administrator can change your role." />`;

const focusMain = () => document.querySelector("main").focus({ preventScroll: true });

function Health() {
  const state = useCluster()?.health.state;
  const health = useStore(outage) ? { tone: "danger", label: "Offline" } : HEALTH[state];
  return html`<span role="status">${health && html`<${Badge} tone=${health.tone}>${health.label}<//>`}</span>`;
}

function Sidebar({ page }) {
  const user = useUser();
  const [other, icon] = useStore(theme) === "dark" ? ["light", "Sun"] : ["dark", "Moon"];
  return html`
    <header class="sidebar">
      <button class="button skip" onClick=${focusMain}>Skip to content</button>
      <a class="brand" href="#/"><img src="ui/logo.svg" alt="" width="28" height="28" />Citius</a>
      <nav aria-label="Pages">
        ${PAGES.filter((entry) => canOpen(user, entry)).map(
          ({ name, title, icon }) => html`
          <a href="#/${name}" aria-current=${name === page ? "page" : undefined}><${Icon} name=${icon} />${title}</a>`,
        )}
      </nav>
      <a class="identity" href="#/users">
        <span class="visually-hidden">Signed in as</span>
        <strong class="ellipsis">${user.name}</strong><small class="wide-only">${user.role}</small>
      </a>
      <div class="session">
        <${Health} />
        <${IconButton} icon=${icon} label="Use the ${other} theme" onClick=${() => setTheme(other)} />
        <${IconButton} icon="LogOut" label="Sign out" onClick=${signOut} />
      </div>
    </header>`;
}

function Page({ page, path }) {
  const [crash] = useErrorBoundary(console.error);
  const user = useUser();
  const entry = PAGES.find(({ name }) => name === page) ?? { view: NotFound };
  useLayoutEffect(() => {
    scrollTo(0, 0);
    focusMain();
    return closeDialog;
  }, []);
  if (!canOpen(user, entry)) return html`<${Forbidden} ...${entry} />`;
  return crash ? html`<${Failure} error=${crash} />` : html`<${entry.view} path=${path} />`;
}

export function Shell() {
  const { page, path } = useStore(route);
  return html`
    <${Sidebar} page=${page} />
    <div class="content">
      <main tabindex="-1">
        <${Failure} error=${useStore(outage)} />
        <${Page} key=${page + path} page=${page} path=${path} />
      </main>
    </div>
    <${CurrentDialog} />
    <${Toasts} />`;
}
