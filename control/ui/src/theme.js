// The theme follows the system, unless the user has chosen the other one.

import { Store } from "./store.js";

const KEY = "citius.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (prefersDark.matches ? "dark" : "light");

export const theme = new Store();

function apply() {
  theme.set(localStorage.getItem(KEY) ?? systemTheme());
  document.documentElement.dataset.theme = theme.value;
}

export function setTheme(name) {
  if (name === systemTheme()) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, name);
  apply();
}

prefersDark.addEventListener("change", apply);
apply();
