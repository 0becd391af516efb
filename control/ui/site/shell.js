// The list of pages, and the frame around them.

import { signOut } from "./api.js";
import { CurrentDialog, closeDialog } from "./components/dialog.js";
import { Badge, Failure, Icon, IconButton, PageHeader, Pending } from "./components/elements.js";
import { Toasts } from "./components/toasts.js";
import { cluster, outage } from "./live.js";
import { Configuration } from "./pages/configuration.js";
import { Files } from "./pages/files/index.js";
import { Mounts } from "./pages/mounts.js";
import { HEALTH, Overview } from "./pages/overview.js";
import { Workers } from "./pages/workers.js";
import { route } from "./router.js";
import { useStore } from "./store.js";
import { setTheme, theme } from "./theme.js";
import { html, useErrorBoundary, useLayoutEffect } from "./vendor/preact.js";

/** Renders a page with the current `cluster`, each second. */
const live = (view) => () => (useStore(cluster) ? html`<${view} cluster=${cluster.value} />` : html`<${Pending} />`);

const PAGES = [
  { name: "overview", title: "Overview", icon: "Gauge", view: live(Overview) },
  { name: "files", title: "Files", icon: "Folder", view: Files },
  { name: "workers", title: "Workers", icon: "Server", view: live(Workers) },
  { name: "mounts", title: "Mounts", icon: "Database", view: Mounts },
  { name: "configuration", title: "Configuration", icon: "SlidersHorizontal", view: Configuration },
];

const NotFound = () => html`<${PageHeader} title="No such page" subtitle="Choose one from the menu." />`;

const focusMain = () => document.querySelector("main").focus({ preventScroll: true });

function Health() {
  const state = useStore(cluster)?.health.state;
  const health = useStore(outage) ? { tone: "danger", label: "Offline" } : HEALTH[state];
  return html`<span role="status">${health && html`<${Badge} tone=${health.tone}>${health.label}<//>`}</span>`;
}

function Sidebar({ page }) {
  const [other, icon] = useStore(theme) === "dark" ? ["light", "Sun"] : ["dark", "Moon"];
  return html`
    <header class="sidebar">
      <button class="button skip" onClick=${focusMain}>Skip to content</button>
      <a class="brand" href="#/"><img src="ui/logo.svg" alt="" width="28" height="28" />Citius</a>
      <nav aria-label="Pages">
        ${PAGES.map(
          ({ name, title, icon }) => html`
          <a href="#/${name}" aria-current=${name === page ? "page" : undefined}><${Icon} name=${icon} />${title}</a>`,
        )}
      </nav>
      <div class="session">
        <${Health} />
        <${IconButton} icon=${icon} label="Use the ${other} theme" onClick=${() => setTheme(other)} />
        <${IconButton} icon="LogOut" label="Sign out" onClick=${signOut} />
      </div>
    </header>`;
}

function Page({ page, path }) {
  const [error] = useErrorBoundary(console.error);
  useLayoutEffect(() => {
    scrollTo(0, 0);
    focusMain();
    return closeDialog;
  }, []);
  const view = PAGES.find(({ name }) => name === page)?.view ?? NotFound;
  return error ? html`<${Failure} error=${error} />` : html`<${view} path=${path} />`;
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
