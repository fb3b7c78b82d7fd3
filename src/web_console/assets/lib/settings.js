// The settings of a topic or a node, and the dialog that changes one.

import { useState } from 'preact/hooks';
import { call } from './api.js';
import { UNKNOWN, capitalize } from './format.js';
import { useLive, useQuery } from './hooks.js';
import { Table, textColumn } from './table.js';
import {
  Badge,
  Card,
  Checkbox,
  Dialog,
  DialogButton,
  Empty,
  Field,
  Filter,
  Notice,
  Result,
  html,
  matches,
  toast,
} from './ui.js';

const RELOAD_INTERVAL_MS = 1_000;

/** `resource` is `{topic}` or `{nodeId}`, and `level` is the level of the values that are set on it. */
export function Settings({ resource, level, filter }) {
  const options = { intervalMs: RELOAD_INTERVAL_MS, version: useLive().changeCount };
  const query = useQuery((signal) => call('Configs/Describe', resource, { signal }), [resource], options);
  const isOwn = (entry) => entry.level === level;
  // A password is not shown, so saving the dialog could overwrite it with nothing.
  const edit = (entry) =>
    !entry.isReadOnly &&
    !entry.isSensitive &&
    html`
    <${DialogButton} label="Edit" kind="small" dialog=${EditSetting} resource=${resource} entry=${entry}
      ownLevel=${level} onChanged=${query.reload} />`;
  const columns = [
    textColumn('Key', (entry) => entry.name),
    textColumn('Value', (entry) => (entry.isSensitive ? 'Hidden' : (entry.value ?? UNKNOWN))),
    {
      title: 'Set at',
      width: 8,
      isMinor: true,
      cell: (it) => html`<${Badge} tone=${isOwn(it) ? 'accent' : ''}>${capitalize(it.level)}<//>`,
    },
    { title: 'Action', width: 5.5, cell: edit },
  ];
  // A node has so many settings that the rows cannot wrap, so a narrow screen scrolls sideways instead.
  const table = ({ entries }) => html`
    <div class=${level === 'node' && 'wide'}>
      <${Table} label="Settings" columns=${columns} empty=${html`<${Empty} title="No setting matches the filter" />`}
        rows=${entries.filter((entry) => matches(filter, entry.name)).sort((a, b) => isOwn(b) - isOwn(a))} />
    </div>`;
  return html`
    <${Card} actions=${html`
      <${Filter} label="Filter settings" value=${filter} />`}><${Result} query=${query}>${table}<//><//>`;
}

function EditSetting({ resource, entry, ownLevel, onChanged, onClose }) {
  // The table may be reordered while the dialog is open, and this row would then belong to another key.
  const [{ name, value, level, overridden }] = useState(entry);
  const save = async ({ value, unset }) => {
    const change = unset ? { unset: [name] } : { set: new Map([[name, value]]) };
    const { cappedMinIsr } = await call('Configs/Alter', { ...resource, ...change });
    toast(`Changed ${name}${cappedMinIsr ? '. It exceeds the replication factor, which applies instead.' : ''}`);
    onChanged();
  };
  return html`
    <${Dialog} title="Edit ${name}" submit="Save" onSubmit=${save} onClose=${onClose}>
      <${Field} label="Value" name="value" defaultValue=${value} />
      ${
        level === ownLevel &&
        html`
        <${Checkbox} name="unset" label="Use the inherited value (${overridden[0]?.value ?? 'none'})" />`
      }
      ${
        /^(log\.)?(retention\.|cleanup\.policy)/.test(name) &&
        html`
        <${Notice} tone="warning"
          title="This setting can delete records">Records that it deletes cannot be restored.<//>`
      }
    <//>`;
}
