// The users and ACLs of the cluster.

import { list } from '../lib/api.js';
import { capitalize } from '../lib/format.js';
import { useLive, useQuery } from '../lib/hooks.js';
import { Table, textColumn } from '../lib/table.js';
import { Badge, Card, Empty, Filter, Notice, Page, Result, html, matches } from '../lib/ui.js';

const RELOAD_INTERVAL_MS = 2_000;

const USER_COLUMNS = [
  textColumn('Name', (user) => user.name),
  textColumn('Mechanisms', (user) => user.mechanisms.join(', ')),
];

const ACL_COLUMNS = [
  textColumn('Principal', (acl) => acl.principal),
  {
    title: 'Effect',
    width: 6,
    sortBy: (acl) => acl.effect,
    cell: (acl) => html`<${Badge} tone=${acl.effect === 'allow' ? 'good' : 'bad'}>${capitalize(acl.effect)}<//>`,
  },
  textColumn('Operation', (acl) => acl.operation, { width: 10 }),
  textColumn('Resource', (acl) => `${acl.resourceType} ${acl.name}`),
  textColumn('Pattern', (acl) => acl.patternType, { width: 7 }),
  textColumn('Host', (acl) => acl.host, { width: 9 }),
];

export function AccessPage({ params: { filter } }) {
  const { identity, status, changeCount } = useLive();
  const options = { intervalMs: RELOAD_INTERVAL_MS, version: changeCount };
  const [users, acls] = ['Users/List', 'Acls/List'].map((name) =>
    useQuery((signal) => list(name, {}, { signal }), [], options),
  );
  const empty = (noun, command) =>
    filter
      ? html`<${Empty} title="No ${noun} match the filter" />`
      : html`<${Empty} title="No ${noun} yet">Create them with <code>${command}</code>.<//>`;
  const userTable = (rows) => html`
    <${Table} label="Users" columns=${USER_COLUMNS} rows=${rows.filter((user) => matches(filter, user.name))}
      empty=${empty('users', 'dohle user create')} />`;
  const aclTable = (rows) => html`
    <div class="wide">
      <${Table} label="ACLs" columns=${ACL_COLUMNS}
        rows=${rows.filter((acl) => matches(filter, acl.principal, acl.name))}
        empty=${empty('ACLs', 'dohle acl grant')} />
    </div>`;
  return html`
    <${Page} title="Access" subtitle=${status?.security && `Security stage: ${status.security.stage}`}
      actions=${html`<${Filter} label="Filter by user or resource" value=${filter} />`}>
      ${
        !identity.isLocked &&
        html`
        <${Notice} tone="warning" title="This admin port is open">
          Everyone who can reach it may read and change everything. Lock the cluster with <code>dohle cluster secure</code>.
        <//>`
      }
      <${Card} title="Users"><${Result} query=${users}>${userTable}<//><//>
      <${Card} title="ACLs"><${Result} query=${acls}>${aclTable}<//><//>
    <//>`;
}
