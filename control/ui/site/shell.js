// The list of pages, and the frame around them.

import { signOut } from "./api.js";
import { CurrentDialog, closeDialog } from "./components/dialog.js";
import { Badge, Failure, Icon, IconButton, PageHeader, Pending } from "./components/elements.js";
import { Toasts } from "./components/toasts.js";
import { outage, useCluster } from "./live.js";
import { route } from "./router.js";
import { useQuery, useStore } from "./store.js";
import { setTheme, theme } from "./theme.js";
import { html, useErrorBoundary, useLayoutEffect } from "./vendor/preact.js";

/** Each `module` exports a component with the name of the title, which gets the `path` of the address. */
const PAGES = [
  { name: "overview", title: "Overview", icon: "Gauge", module: "./pages/overview.js" },
  { name: "files", title: "Files", icon: "Folder", module: "./pages/files/index.js" },
  { name: "jobs", title: "Jobs", icon: "Zap", module: "./pages/jobs.js" },
  { name: "workers", title: "Workers", icon: "Server", module: "./pages/workers.js" },
  { name: "mounts", title: "Mounts", icon: "Database", module: "./pages/mounts.js" },
  { name: "lineage", title: "Lineage", icon: "Workflow", module: "./pages/lineage/index.js" },
  { name: "configuration", title: "Configuration", icon: "SlidersHorizontal", module: "./pages/configuration.js" },
];

const HEALTH = {
  healthy: { tone: "good", label: "Healthy" },
  degraded: { tone: "warning", label: "Degraded" },
  unavailable: { tone: "danger", label: "Unavailable" },
};

const PREFETCH_DELAY_MS = 1000;

const NotFound = () => html`<${PageHeader} title="No such page" subtitle="Choose one from the menu." />`;

async function loadView(name) {
  const page = PAGES.find((page) => page.name === name);
  return page ? (await import(page.module))[page.title] : NotFound;
}

/** Browsers do not retry a failed import, so pages are fetched before an outage can hit them, but after the first one. */
export const prefetchPages = () =>
  setTimeout(() => Promise.allSettled(PAGES.map(({ name }) => loadView(name))), PREFETCH_DELAY_MS);

const focusMain = () => document.querySelector("main").focus({ preventScroll: true });

function Health() {
  const state = useCluster()?.health.state;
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
  const [crash] = useErrorBoundary(console.error);
  const { data: view, error = crash } = useQuery(() => loadView(page), [page]);
  useLayoutEffect(() => {
    if (!view) return;
    scrollTo(0, 0);
    focusMain();
    return closeDialog;
  }, [view]);
  return error || !view ? html`<${Pending} error=${error} />` : html`<${view} path=${path} />`;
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
