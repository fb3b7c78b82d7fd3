// The login form, which appears when the admin port is locked.

import { useState } from 'preact/hooks';
import { call, credentials } from '../lib/api.js';
import { toBase64 } from '../lib/format.js';
import { useAction } from '../lib/hooks.js';
import { connect, live } from '../lib/live.js';
import { ErrorNotice, Field, Notice, html, withValues } from '../lib/ui.js';

export function LoginPage() {
  const [usesToken, setUsesToken] = useState(false);
  const action = useAction();
  const logIn = ({ user, password, token }) =>
    action.run(async () => {
      const authorization = token
        ? `Bearer ${token.trim()}`
        : `Basic ${toBase64(new TextEncoder().encode(`${user}:${password}`))}`;
      await call('Cluster/DescribeCapabilities', {}, { authorization });
      credentials.set(authorization);
      live.connection = 'connecting';
      connect();
    });
  const fields = usesToken
    ? html`<${Field} key="token" label="Token" name="token" type="password" required
        help="An OAuth token, or the contents of this node's admin.token file." />`
    : html`
      <${Field} label="User name" name="user" autocomplete="username" autocapitalize="none" required autofocus />
      <${Field} label="Password" name="password" type="password" autocomplete="current-password" required />`;
  // The node would reject a password over plain HTTP from another machine, but only after it had crossed the network.
  const form = isSecureContext
    ? html`
      ${fields}
      <${ErrorNotice} error=${action.error ?? live.error} />
      <button class="primary" disabled=${action.isBusy}>Log in</button>
      <button type="button" class="plain"
        onClick=${() => setUsesToken(!usesToken)}>Use a ${usesToken ? 'password' : 'token'} instead</button>`
    : html`
      <${Notice} tone="warning" title="Logging in needs an encrypted connection">
        Open <a href="https://${location.host}${location.pathname}${location.hash}">https://${location.host}
          </a> instead.
      <//>`;
  return html`
    <main class="login">
      <form class="card" onSubmit=${withValues(logIn)}>
        <img src="console/icon.svg" alt="" />
        <h1>Log in to Dohle</h1>
        <p class="muted">${location.host}</p>
        ${form}
      </form>
    </main>`;
}
