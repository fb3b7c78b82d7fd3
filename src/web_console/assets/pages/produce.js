// The dialog that produces a record, which the node can encode with a registered schema.

import { useState } from 'preact/hooks';
import { Code, call, list } from '../lib/api.js';
import { encodeText, fromHex } from '../lib/format.js';
import { useQuery } from '../lib/hooks.js';
import { Dialog, ErrorNotice, Field, html, parsePairs, toast } from '../lib/ui.js';
import { produced } from './records.js';

const FORMATS = [
  ['text', 'Text'],
  ['hex', 'Hex'],
  ['tombstone', 'Tombstone (null)'],
];
const ENCODERS = { text: encodeText, hex: fromHex, tombstone: () => undefined };

/** Returns the latest version of each subject, or nothing if the registry is off. */
async function loadSchemas(signal) {
  try {
    return (await list('Schemas/List', {}, { signal })).map((it) => it.latest);
  } catch (error) {
    if (error.code === Code.unimplemented) return [];
    throw error;
  }
}

export function ProduceRecord({ name, partitions, onClose }) {
  const { data: schemas = [], error, isLoading } = useQuery(loadSchemas, []);
  const [format, setFormat] = useState('text');
  const [chosen, setChosen] = useState({});
  // Serializers use the subjects TOPIC-key and TOPIC-value by default, so consumers probably expect those schemas.
  const schemaOf = (part) => schemas.find((it) => it.subject === (chosen[part] ?? `${name}-${part}`));
  const parts = format === 'text' ? ['key', 'value'] : ['key'];

  const produce = async (values) => {
    const { key, value, headers, partition } = values;
    const record = {
      partition: partition || undefined,
      key: key ? encodeText(key) : undefined,
      value: ENCODERS[format](value),
      headers: parsePairs(headers).map(([key, value]) => ({ key, value: encodeText(value) })),
    };
    const request = { topic: name, records: [record] };
    for (const part of parts.filter(schemaOf)) {
      const { subject, version } = schemaOf(part);
      request[`${part}Schema`] = { subject, version, message: values[`${part}Message`] };
    }
    const [result] = (await call('Records/Produce', request)).records;
    if (!result) throw new Error('the node did not write the record');
    if (result.error !== undefined) throw new Error(result.error);
    toast(`Produced offset ${result.offset} in partition ${result.partition}`);
    produced.dispatchEvent(new Event('record'));
  };

  const options = [['', 'None'], ...schemas.map((it) => [it.subject, `${it.subject} (version ${it.version})`])];
  const schemaFields = (part, label) =>
    schemas.length > 0 &&
    parts.includes(part) &&
    html`
    <div class="fields">
      <${Field} label="${label} schema" options=${options} value=${schemaOf(part)?.subject ?? ''}
        help=${schemaOf(part) && `Enter the ${part} as JSON.`}
        onChange=${(event) => setChosen({ ...chosen, [part]: event.target.value })} />
      ${
        schemaOf(part)?.schemaType === 'PROTOBUF' &&
        html`<${Field} label="${label} message" name="${part}Message" placeholder="The first" />`
      }
    </div>`;
  // Until the schemas are known, plain text could be written to a topic whose consumers cannot read it.
  return html`
    <${Dialog} title="Produce a record to ${name}" submit="Produce" isDisabled=${isLoading} onSubmit=${produce}
      onClose=${onClose}>
      <${ErrorNotice} error=${error} note="The schemas could not be listed, so the record is written without one." />
      <${Field} label="Key" name="key" placeholder="None" />
      ${schemaFields('key', 'Key')}
      <${Field} label="Value" name="value" rows="6" />
      ${schemaFields('value', 'Value')}
      <div class="fields">
        <${Field} label="Format" options=${FORMATS} value=${format}
          onChange=${(event) => setFormat(event.target.value)} />
        <${Field} label="Partition" name="partition" type="number" min="0" max=${partitions.length - 1}
          placeholder="By key" />
      </div>
      <${Field} label="Headers" name="headers" rows="2" help="One key=value per line." />
    <//>`;
}
