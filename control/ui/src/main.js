// Starts the UI: signs in with the code of the link, if there is one, and renders the page of the address.

import { session, signIn } from "./api.js";
import { IdentityProvider } from "./identity.js";
import { startLiveUpdates } from "./live.js";
import { SignIn } from "./pages/sign-in.js";
import { fileLink, redirect } from "./router.js";
import { Shell } from "./shell.js";
import { Store, useStore } from "./store.js";
import { html, render } from "./vendor/preact.js";

const linkError = new Store(null);

async function followSignInLink() {
  if (!location.hash.startsWith("#code=")) return;
  const link = new URLSearchParams(location.hash.slice(1));
  // A link that is opened twice still leads to its page, with the session of the first time.
  await signIn({ code: link.get("code") }).catch((error) => linkError.set(error));
  redirect(link.has("path") ? fileLink(link.get("path")) : "#/");
}

function App() {
  const error = useStore(linkError);
  const token = useStore(session)?.token;
  return token ? html`<${IdentityProvider} key=${token}><${Shell} /><//>` : html`<${SignIn} linkError=${error} />`;
}

session.subscribe(() => linkError.set(null));
addEventListener("hashchange", followSignInLink);
await followSignInLink();
render(html`<${App} />`, document.getElementById("app"));
startLiveUpdates();
