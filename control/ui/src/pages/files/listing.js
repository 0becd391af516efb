// A window into a directory. The server scans, filters and sorts; the browser holds only the rows around the visible
// ones, and has one request in flight, however large the directory is and however fast the user scrolls or types.

import { get } from "../../api.js";
import { Store, revision } from "../../store.js";

const WINDOW_ROWS = 400;
const ROWS_BEFORE = 150;
const SCAN_POLL_INTERVAL_MS = 500;
/** Larger directories are scanned again only on request, because each scan costs requests to the under-store. */
const AUTO_REFRESH_ENTRIES_MAX = 1000;

/** The scan of the last large directory or search, which is used again if the user comes back before changing anything. */
let kept;

/** Its value is an answer of /entries, with the `view` and `offset` that it answers, and the last `error`. */
export class Listing extends Store {
  #path;
  #view = {};
  #range = { first: 0, end: 0 };
  /** Replaced to start a new scan, so that a late answer cannot bring back the old id. */
  #scan = {};
  #closed = new AbortController();
  #isFetching = false;
  #isOutdated = false;
  #timer;

  constructor(path) {
    super({});
    this.#path = path;
    if (kept?.path === path && kept.revision === revision.value) [this.#scan, this.#view] = [kept.scan, kept.view];
  }

  /** The entry at `index`, if it is in the window. */
  at = (index) => this.value.entries[index - this.value.offset];

  /** Sets the parameters `filter`, `search`, `sort` and `descending`. */
  setView(view) {
    if (view.search !== this.#view.search) this.#scan = {};
    this.#view = view;
    this.#range = { first: 0, end: 0 };
    this.#fetch();
  }

  setRange = (first, end) => {
    this.#range = { first, end };
    // A request in flight may be about to move the window away.
    if (end > first && (this.#isFetching || !this.at(first) || !this.at(end - 1))) this.#fetch();
  };

  reload = () => {
    this.#scan = {};
    this.#fetch();
  };

  poll = () => {
    if (!this.#isFetching && (this.value.error || this.#isCheap())) this.reload();
  };

  close = () => {
    clearTimeout(this.#timer);
    this.#closed.abort();
    if (!this.#isCheap()) kept = { path: this.#path, scan: this.#scan, view: this.#view, revision: revision.value };
  };

  #isCheap() {
    return this.value.is_complete && this.value.scanned <= AUTO_REFRESH_ENTRIES_MAX && !this.#view.search;
  }

  async #fetch() {
    this.#isOutdated = this.#isFetching;
    if (this.#isFetching) return;
    clearTimeout(this.#timer);
    this.#isFetching = true;
    const [scan, view] = [this.#scan, this.#view];
    const offset = Math.max(0, this.#range.first - ROWS_BEFORE);
    try {
      const query = { ...view, path: this.#path, listing: scan.id, offset, limit: WINDOW_ROWS };
      const page = await get("/entries", query, this.#closed.signal);
      if (scan.id !== page.listing) Object.assign(scan, { id: page.listing, startedMs: Date.now() });
      this.set({ ...page, view, offset, startedMs: scan.startedMs });
      if (!page.is_complete) this.#timer = setTimeout(() => this.#fetch(), SCAN_POLL_INTERVAL_MS);
    } catch (error) {
      this.set({ ...this.value, error });
    }
    this.#isFetching = false;
    if (this.#isOutdated) this.#fetch();
  }
}
