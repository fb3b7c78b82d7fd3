// The console's entry point: the frame around all pages, the routes and the keyboard shortcuts.

import { render } from 'preact';
import { useErrorBoundary, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { capitalize, formatTime } from './lib/format.js';
import { linkTo, useLive, useRoute } from './lib/hooks.js';
import { connect, live, requireLogin } from './lib/live.js';
import { credentials } from './lib/api.js';
import { Dialog, Empty, ErrorNotice, Icon, Loading, Notice, Page, html } from './lib/ui.js';
import { AccessPage } from './pages/access.js';
import { AuditPage } from './pages/audit.js';
import { ClusterPage, LabNodes } from './pages/cluster.js';
import { GroupsPage } from './pages/groups.js';
import { HistoryPage } from './pages/history.js';
import { LoginPage } from './pages/login.js';
import { MirrorsPage } from './pages/mirrors.js';
import { OperationsPage } from './pages/operations.js';
import { SchemasPage } from './pages/schemas.js';
import { TopicsPage } from './pages/topics.js';
import { TransactionsPage } from './pages/transactions.js';

/** The pages, by the first segment of their path. */
const PAGES = new Map([
  ['cluster', ClusterPage],
  ['topics', TopicsPage],
  ['groups', GroupsPage],
  ['transactions', TransactionsPage],
  ['schemas', SchemasPage],
  ['mirrors', MirrorsPage],
  ['history', HistoryPage],
  ['operations', OperationsPage],
  ['access', AccessPage],
  ['audit', AuditPage],
]);

/** Returns the key that opens a page after `g`. It is the first letter, unless another page has taken that. */
const shortcutOf = (page) => ({ audit: 'u', transactions: 'x' })[page] ?? page[0];

const CONNECTIONS = {
  connecting: ['warning', 'Connecting'],
  live: ['good', 'Live'],
  'no-quorum': ['bad', 'No quorum'],
  lost: ['bad', 'Disconnected'],
};

function App() {
  const { connection, identity, topics } = useLive();
  const {
    segments: [first, ...path],
    params,
  } = useRoute();
  const [showsHelp, setShowsHelp] = useState(false);
  const [name, main] = [first || 'cluster', useRef()];
  useShortcuts(() => setShowsHelp(true));
  // A new page starts at its top, and screen readers announce it.
  useLayoutEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [name, path[0], connection === 'login']);
  if (connection === 'login') return html`<${LoginPage} />`;

  const [tone, label] = CONNECTIONS[connection];
  const tool = (icon, label, onClick) => html`
    <button class="plain" aria-label=${label} title=${label} onClick=${onClick}><${Icon} name=${icon} /></button>`;
  return html`
    <header class="sidebar">
      <a class="brand" href="#/cluster"><img src="console/icon.svg" alt="" />Dohle</a>
      <nav aria-label="Pages">
        ${[...PAGES.keys()].map(
          (page) => html`
          <a href=${linkTo([page])} aria-current=${page === name && 'page'}><${Icon} name=${page} />${capitalize(page)}
            </a>`,
        )}
      </nav>
      <div class="session">
        <p class="connection ${tone}"><i />${label}${
          connection === 'live' &&
          html`
          <span> from node ${identity.nodeId}</span>`
        }</p>
        ${identity?.isLocked && html`<p class="muted principal">${identity.principal}</p>`}
        <div class="row">
          ${tool('theme', 'Switch the theme', toggleTheme)}
          ${tool('keyboard', 'Keyboard shortcuts', () => setShowsHelp(true))}
          ${credentials.get() && tool('logout', 'Log out', () => requireLogin())}
        </div>
      </div>
    </header>
    <main ref=${main} tabindex="-1" class=${tone === 'bad' && 'stale'}>
      <${ConnectionNotice} />
      ${
        topics
          ? html`<${Content} key=${`${name}/${path[0]}`} page=${PAGES.get(name)} path=${path} params=${params} />`
          : connection === 'lost'
            ? html`<${LabNodes} />`
            : html`<${Loading} />`
      }
    </main>
    <div id="toasts" role="status" />
    ${showsHelp && html`<${Shortcuts} onClose=${() => setShowsHelp(false)} />`}`;
}

function Content({ page, path, params }) {
  const [error] = useErrorBoundary((error) => reportError(error));
  if (error)
    return html`<${ErrorNotice} error=${error} note="Reload the page. If this happens again, report a bug." />`;
  if (!page) return html`<${Page} title="Not found"><${Empty} title="This page does not exist">Check the link.<//><//>`;
  return html`<${page} path=${path} params=${params} />`;
}

function ConnectionNotice() {
  const { connection, confirmedAt, error, nodes, identity, topics, lab } = live;
  const age =
    topics &&
    `This page may be out of date${confirmedAt ? `, and was last current at ${formatTime(confirmedAt)}` : ''}.`;
  if (connection === 'no-quorum') {
    return html`
      <${Notice} tone="bad banner" title="Node ${identity.nodeId} cannot reach an active controller">
        An election may be in progress. If this lasts, the quorum is lost or this node is cut off. ${age}
      <//>`;
  }
  if (connection !== 'lost') return null;
  const others = nodes.filter(
    (node) => !lab && node.nodeId !== identity.nodeId && /^[\w.:[\]-]+$/.test(node.adminAddress),
  );
  const link = (node) => html`${' '}<a href="//${node.adminAddress}/${location.hash}">node ${node.nodeId}</a>`;
  return html`
    <${Notice} tone="bad banner" title="Disconnected: ${error.message}">
      ${age} The console keeps trying to reconnect.${others.length > 0 && html` You can also open it on:${others.map(link)}`}
    <//>`;
}

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
  localStorage.setItem('dohle.theme', (dataset.theme = isDark ? 'light' : 'dark'));
}

function useShortcuts(showHelp) {
  useLayoutEffect(() => {
    let previous;
    const onKey = (event) => {
      if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, select, textarea, dialog'))
        return;
      const page = previous === 'g' && [...PAGES.keys()].find((name) => shortcutOf(name) === event.key);
      previous = page ? undefined : event.key;
      if (page) location.hash = linkTo([page]);
      else if (event.key === '/') document.querySelector('input[type=search]')?.focus();
      else if (event.key === '?') showHelp();
      else return;
      event.preventDefault();
    };
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  }, []);
}

function Shortcuts({ onClose }) {
  const pages = [...PAGES.keys()].map((name) => [['g', shortcutOf(name)], `Go to ${name}`]);
  const others = [
    [['/'], 'Search on this page'],
    [['?'], 'Show these shortcuts'],
    [['Esc'], 'Close a dialog'],
  ];
  return html`
    <${Dialog} title="Keyboard shortcuts" onClose=${onClose}>
      <dl class="shortcuts">
        ${[...pages, ...others].map(
          ([keys, text]) => html`
          <dt>${keys.map((key) => html`<kbd>${key}</kbd>`)}</dt><dd>${text}</dd>`,
        )}
      </dl>
    <//>`;
}

render(html`<${App} />`, document.getElementById('app'));
document.addEventListener('visibilitychange', () => live.connection !== 'login' && connect());
connect();
