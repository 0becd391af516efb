// The page for a browser without a session.

import { signIn } from "../api.js";
import { useForm } from "../components/dialog.js";
import { Button, Card, Failure, Field, PageHeader } from "../components/elements.js";
import { html } from "../vendor/preact.js";

export function SignIn({ linkError }) {
  const form = useForm(({ token }) => signIn({ token: token.trim() }));
  return html`
    <main class="sign-in">
      <${Card}>
        <img src="ui/logo.svg" alt="Citius" width="40" height="40" />
        <${PageHeader} title="Sign in" subtitle=${html`Run <code>citius ui</code> and open the link that it prints.`} />
        <form class="stack" onSubmit=${form.onSubmit}>
          <${Field} label="Or paste a token" name="token" type="password" required
            hint="Your own, or that in the file token in the master's home." />
          <${Failure} error=${form.error ?? linkError} />
          <${Button} type="submit" tone="good" aria-disabled=${form.isBusy}>Sign in<//>
        </form>
      <//>
    </main>`;
}
