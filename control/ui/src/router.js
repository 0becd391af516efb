// Addresses have the form `#/PAGE/PATH`, such as `#/files/data/x.csv`. Browsers do not send this part to the server.

import { Store } from "./store.js";
import { useState } from "./vendor/preact.js";

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function parse() {
  const [page = "overview", ...parts] = location.hash.split("/").slice(1).filter(Boolean);
  return { page, path: `/${parts.map(decode).join("/")}` };
}

export const route = new Store(parse());
addEventListener("hashchange", () => location.hash.startsWith("#code=") || route.set(parse()));

export const fileLink = (path) => `#/files${path.split("/").map(encodeURIComponent).join("/")}`;

export const navigate = (link) => location.assign(link);

/** Keeps a value in the current entry of the tab's history, so that Back finds a page as the user left it. */
export const remember = (name, value) => history.replaceState({ ...history.state, [name]: value }, "");
export const recall = (name) => history.state?.[name];

export function useRemembered(name, initial) {
  const [value, setValue] = useState(recall(name) ?? initial);
  function set(value) {
    setValue(value);
    remember(name, value);
  }
  return [value, set];
}

/** Goes to `link`, and removes the current address from the tab's history. */
export function redirect(link) {
  history.replaceState(null, "", link);
  route.set(parse());
}
