// The subjects of the schema registry, their versions, and the differences between two versions.

import { useMemo } from 'preact/hooks';
import { Code, call, list } from '../lib/api.js';
import { diffLines } from '../lib/diff.js';
import { pluralize, tokenizeJson } from '../lib/format.js';
import { linkTo, setParams, useQuery } from '../lib/hooks.js';
import { Table, numberColumn, textColumn } from '../lib/table.js';
import { Badge, Card, Empty, Field, Filter, Page, Result, html, matches } from '../lib/ui.js';

const MAX_DISPLAYED_LINES = 5_000;
/** A longer schema is shown without colours, which need one element for each token. */
const MAX_COLOURED_TOKENS = 20_000;

const TYPES = { AVRO: 'Avro', JSON: 'JSON Schema', PROTOBUF: 'Protobuf' };

const linkToVersion = ({ subject, version }) => linkTo(['schemas', subject], { version });

const SUBJECT_COLUMNS = [
  textColumn('Subject', (it) => it.latest.subject, { link: (it) => linkTo(['schemas', it.latest.subject]) }),
  textColumn('Type', (it) => TYPES[it.latest.schemaType], { width: 9 }),
  textColumn('Compatibility', (it) => it.compatibility, { width: 14, isMinor: true }),
  numberColumn('Version', (it) => it.latest.version, String),
  numberColumn('Id', (it) => it.latest.id, String),
];

const REFERENCE_COLUMNS = [
  textColumn('Name', (it) => it.name),
  textColumn('Subject', (it) => it.subject, { link: linkToVersion }),
  numberColumn('Version', (it) => it.version, String),
];

export function SchemasPage({ path: [subject], params }) {
  if (subject) return html`<${Subject} ...${params} subject=${subject} />`;
  return params.id ? html`<${SchemaById} id=${params.id} />` : html`<${Subjects} filter=${params.filter} />`;
}

/** Like `Result`, but explains how to enable the registry. */
function RegistryResult({ query, children }) {
  if (query.error?.code !== Code.unimplemented) return html`<${Result} query=${query}>${children}<//>`;
  return html`
    <${Empty} title="The schema registry is off">
      To store Avro, Protobuf and JSON schemas in this cluster, start the brokers with${' '}
      <code>--schema-registry-listen :8081</code>.
    <//>`;
}

function Subjects({ filter }) {
  // The list is not polled, because it costs the registry's leader two requests for each subject.
  const query = useQuery((signal) => list('Schemas/List', {}, { signal }), []);
  const empty = filter
    ? html`<${Empty} title="No subject matches the filter">Try a shorter part of the name.<//>`
    : html`<${Empty} title="No schemas yet">Register one with <code>dohle schema register</code> or any client.<//>`;
  const table = (subjects) => html`
    <${Table} label="Subjects" columns=${SUBJECT_COLUMNS} empty=${empty}
      rows=${subjects.filter((it) => matches(filter, it.latest.subject))} />`;
  return html`
    <${Page} title="Schemas" subtitle=${query.data && pluralize(query.data.length, 'subject')}>
      <${Card} actions=${query.data && html`<${Filter} label="Filter subjects" value=${filter} />`}>
        <${RegistryResult} query=${query}>${table}<//>
      <//>
    <//>`;
}

function SchemaById({ id }) {
  const query = useQuery((signal) => call('Schemas/Describe', { id }, { signal }), [id]);
  const summary = query.data?.summary;
  const subtitle =
    summary?.subject && html`<a href=${linkToVersion(summary)}>Version ${summary.version} of ${summary.subject}</a>`;
  return html`
    <${Page} title="Schema ${id}" parent="schemas" subtitle=${subtitle} badge=${typeBadge(summary)}>
      <${Card}><${RegistryResult} query=${query}>${(schema) => html`<${SchemaText} text=${schema.text} />`}<//><//>
      <${References} schema=${query.data} />
    <//>`;
}

function Subject({ subject, version, compare }) {
  const load = async (signal) => {
    const request = (method, fields) => call(`Schemas/${method}`, { subject, ...fields }, { signal });
    const [versions, { compatibility }, schema, other] = await Promise.all([
      list('Schemas/ListVersions', { subject }, { signal }),
      request('DescribeCompatibility'),
      request('Describe', { version }),
      compare && request('Describe', { version: compare }),
    ]);
    return { versions, compatibility, schema, other };
  };
  const query = useQuery(load, [subject, version, compare], { keepsData: true });
  const { versions, compatibility, schema } = query.data ?? {};
  const content = ({ other }) => {
    const options = versions.toReversed().map((it) => [String(it.version), `${it.version} (id ${it.id})`]);
    const select = (name) => (event) => setParams({ [name]: event.target.value });
    return html`
      <div class="toolbar">
        <${Field} label="Version" options=${options} value=${version ?? schema.summary.version}
          onChange=${select('version')} />
        <${Field} label="Compare with" options=${[['', 'Nothing'], ...options]} value=${compare ?? ''}
          onChange=${select('compare')} />
      </div>
      ${other ? html`
        <${Differences} schema=${schema} other=${other} />` : html`<${SchemaText} text=${schema.text} />`}`;
  };
  return html`
    <${Page} title=${subject} parent="schemas" badge=${typeBadge(schema?.summary)}
      subtitle=${versions && `${pluralize(versions.length, 'version')} · compatibility ${compatibility}`}>
      <${Card}><${RegistryResult} query=${query}>${content}<//><//>
      <${References} schema=${schema} />
    <//>`;
}

const typeBadge = (summary) => summary && html`<${Badge} tone="accent">${TYPES[summary.schemaType]}<//>`;

function References({ schema }) {
  if (!schema?.references.length) return null;
  return html`
    <${Card} title="References">
      <${Table} label="References" columns=${REFERENCE_COLUMNS} rows=${schema.references} />
    <//>`;
}

function indent(text) {
  const tokens = tokenizeJson(text);
  return tokens ? tokens.map(([, token]) => token).join('') : text.trimEnd();
}

function SchemaText({ text }) {
  const content = useMemo(() => {
    const tokens = tokenizeJson(text);
    const colour = ([kind, token]) => html`<span class=${kind}>${token}</span>`;
    return tokens?.length <= MAX_COLOURED_TOKENS ? tokens.map(colour) : indent(text);
  }, [text]);
  return html`<div class="padded"><pre class="schema" tabindex="0">${content}</pre></div>`;
}

/** Shows the changes from the older of two versions to the newer one, including those of their references. */
function Differences({ schema, other }) {
  const [before, after] = [schema, other].sort((a, b) => a.summary.version - b.summary.version);
  const toLines = ({ text, references }) => [
    ...references.map(({ name, subject, version }) => `reference ${name}: version ${version} of ${subject}`),
    ...indent(text).split('\n'),
  ];
  const lines = useMemo(() => diffLines(toLines(before), toLines(after)), [before, after]);
  const [added, removed] = ['+', '-'].map((sign) => lines.filter((line) => line[0] === sign).length);
  // In a long schema, the displayed part starts at the first change.
  const firstChange = lines.findIndex(([sign]) => sign !== ' ');
  const start = Math.max(0, Math.min(firstChange, lines.length - MAX_DISPLAYED_LINES));
  const toElement = ([sign, text]) => html`<${{ '+': 'ins', '-': 'del' }[sign] ?? 'span'}>${sign} ${text}<//>`;
  return html`
    <div class="summary">
      <p class="muted">
        From version ${before.summary.version} to ${after.summary.version}: ${pluralize(added, 'line')} added,${' '}
        ${removed} removed
      </p>
      ${lines.length > MAX_DISPLAYED_LINES && html`<${Badge} tone="warning">Shortened<//>`}
    </div>
    <div class="content">
      <pre class="schema diff" tabindex="0">${lines.slice(start, start + MAX_DISPLAYED_LINES).map(toElement)}</pre>
    </div>`;
}
