// Encodes and decodes protobuf messages from their descriptors.
//
// Field names are in camel case. 64-bit integers are BigInts, so offsets are exact. Maps are Map objects, so any key is
// safe. Enum values are lower-case names without their prefix, such as "shutting_down". Unset optional fields are
// undefined.

const TYPES = {
  1: 'double',
  3: 'int64',
  4: 'uint64',
  5: 'int32',
  8: 'bool',
  9: 'string',
  11: 'message',
  12: 'bytes',
  13: 'uint32',
  14: 'enum',
};
const DEFAULTS = {
  double: 0,
  int64: 0n,
  uint64: 0n,
  int32: 0,
  uint32: 0,
  bool: false,
  string: '',
  bytes: new Uint8Array(),
};
const [VARINT, FIXED64, DELIMITED, FIXED32] = [0, 1, 2, 5];
const [textEncoder, textDecoder] = [new TextEncoder(), new TextDecoder('utf-8', { ignoreBOM: true })];

const WIRE_TYPES = { double: FIXED64, string: DELIMITED, bytes: DELIMITED, message: DELIMITED };
const wireTypeOf = (type) => WIRE_TYPES[type] ?? VARINT;

class Reader {
  position = 0;

  constructor(bytes) {
    this.bytes = bytes;
  }

  get isDone() {
    return this.position >= this.bytes.length;
  }

  /** Reads a varint, and returns its low 32 bits. */
  int32() {
    let value = 0;
    for (let shift = 0, byte = 128; byte >= 128; shift += 7) {
      byte = this.bytes[this.position++];
      if (shift < 32) value |= (byte & 127) << shift;
    }
    return value;
  }

  uint64() {
    let value = 0n;
    for (let shift = 0n, byte = 128; byte >= 128; shift += 7n) {
      byte = this.bytes[this.position++];
      value |= BigInt(byte & 127) << shift;
    }
    return value;
  }

  take(length = this.int32()) {
    return this.bytes.subarray(this.position, (this.position += length));
  }

  skip(wireType) {
    if (wireType === VARINT) this.int32();
    else this.take({ [FIXED64]: 8, [FIXED32]: 4 }[wireType]);
  }

  value(field) {
    switch (field.type) {
      case 'int32':
        return this.int32();
      case 'uint32':
        return this.int32() >>> 0;
      case 'bool':
        return this.int32() !== 0;
      case 'enum':
        return field.values.get(this.int32()) ?? 'unknown';
      case 'int64':
        return BigInt.asIntN(64, this.uint64());
      case 'uint64':
        return this.uint64();
      case 'double':
        return new DataView(this.take(8).slice().buffer).getFloat64(0, true);
      case 'string':
        return textDecoder.decode(this.take());
      case 'bytes':
        return this.take().slice();
      case 'message':
        return decode(field.message, this.take());
      default:
        throw new Error(`the field ${field.name} has an unsupported type`);
    }
  }
}

export function decode(type, bytes) {
  const message = {};
  for (const field of type.fields.values()) {
    if (field.isRepeated) message[field.name] = field.message?.isMapEntry ? new Map() : [];
    else if (!field.isOptional) message[field.name] = field.values?.get(0) ?? DEFAULTS[field.type];
  }
  for (const reader = new Reader(bytes); !reader.isDone;) {
    const tag = reader.int32();
    const [field, wireType] = [type.fields.get(tag >>> 3), tag & 7];
    if (!field) {
      reader.skip(wireType);
    } else if (!field.isRepeated) {
      message[field.name] = reader.value(field);
    } else if (field.message?.isMapEntry) {
      const { key, value } = reader.value(field);
      message[field.name].set(key, value);
    } else if (wireType === DELIMITED && wireTypeOf(field.type) !== DELIMITED) {
      for (const packed = new Reader(reader.take()); !packed.isDone;) message[field.name].push(packed.value(field));
    } else {
      message[field.name].push(reader.value(field));
    }
  }
  return message;
}

/** Encodes a message. Throws if a field is unknown or a number does not fit, so that no request changes its meaning. */
export function encode(type, message) {
  const out = [];
  const writeVarint = (number) => {
    let rest = BigInt.asUintN(64, BigInt(number));
    for (; rest >= 128n; rest >>= 7n) out.push(Number(rest & 127n) | 128);
    out.push(Number(rest));
  };
  const writeBytes = (bytes) => {
    writeVarint(bytes.length);
    for (const byte of bytes) out.push(byte);
  };
  for (const [name, value] of Object.entries(message)) {
    const field = [...type.fields.values()].find((it) => it.name === name);
    if (!field) throw new Error(`${type.name} has no field ${name}`);
    if (value === undefined) continue;
    const items = value instanceof Map ? [...value].map(([key, value]) => ({ key, value })) : value;
    for (const item of field.isRepeated ? items : [items]) {
      writeVarint((field.number << 3) | wireTypeOf(field.type));
      if (field.type === 'message') writeBytes(encode(field.message, item));
      else if (field.type === 'string') writeBytes(textEncoder.encode(item));
      else if (field.type === 'bytes') writeBytes(item);
      else if (field.type === 'enum') writeVarint([...field.values].find(([, name]) => name === item)[0]);
      else writeVarint(field.type === 'bool' ? item : checkedInteger(field, item));
    }
  }
  return Uint8Array.from(out);
}

function checkedInteger({ name, type }, value) {
  const [number, bits] = [BigInt(value), type.endsWith('64') ? 64 : 32];
  const truncated = type.startsWith('u') ? BigInt.asUintN(bits, number) : BigInt.asIntN(bits, number);
  if (truncated !== number) throw new RangeError(`the value of ${name} is out of range`);
  return number;
}

/** Builds a type from `{fieldNumber: [name, type]}`, in which a nested object stands for a repeated message. */
function defineType(fields) {
  const define = ([number, [name, type]]) => [
    Number(number),
    typeof type === 'string'
      ? { name, type, isOptional: true }
      : { name, type: 'message', message: defineType(type), isRepeated: true },
  ];
  return { fields: new Map(Object.entries(fields).map(define)) };
}

// The parts of descriptor.proto that are needed here. The only nested types of the admin API are map entries.
const NAME = { 1: ['name', 'string'] };
const FIELDS = [
  'fields',
  {
    ...NAME,
    3: ['number', 'int32'],
    4: ['label', 'int32'],
    5: ['type', 'int32'],
    6: ['typeName', 'string'],
    9: ['oneof', 'int32'],
  },
];
const DESCRIPTOR_SET = defineType({
  1: [
    'files',
    {
      2: ['package', 'string'],
      4: ['messages', { ...NAME, 2: FIELDS, 3: ['mapEntries', { ...NAME, 2: FIELDS }] }],
      5: ['enums', { ...NAME, 2: ['values', { ...NAME, 2: ['number', 'int32'] }] }],
      6: ['services', { ...NAME, 2: ['methods', { ...NAME, 2: ['input', 'string'], 3: ['output', 'string'] }] }],
    },
  ],
});
const LABEL_REPEATED = 3;

/** Returns the path and the message types of each method, by names such as "Topics/List". */
export function parseMethods(descriptorSet) {
  const [file] = decode(DESCRIPTOR_SET, descriptorSet).files;
  const qualify = (name) => `.${file.package}.${name}`;
  const enums = new Map(
    file.enums.map(({ name, values }) => {
      const prefixLength = name.replace(/\B[A-Z]/g, '_$&').length + 1;
      return [qualify(name), new Map(values.map((it) => [it.number ?? 0, it.name.slice(prefixLength).toLowerCase()]))];
    }),
  );
  const descriptors = file.messages.flatMap((message) => [
    message,
    ...message.mapEntries.map((entry) => ({ ...entry, name: `${message.name}.${entry.name}`, isMapEntry: true })),
  ]);
  const types = new Map(descriptors.map((it) => [qualify(it.name), { ...it, fields: new Map() }]));
  for (const descriptor of descriptors) {
    for (const { name, number, label, type, typeName, oneof } of descriptor.fields) {
      types.get(qualify(descriptor.name)).fields.set(number, {
        name: name.replace(/_(.)/g, (_, letter) => letter.toUpperCase()),
        number,
        type: TYPES[type],
        message: types.get(typeName),
        values: enums.get(typeName),
        isRepeated: label === LABEL_REPEATED,
        isOptional: oneof !== undefined || types.has(typeName),
      });
    }
  }
  return new Map(
    file.services.flatMap((service) =>
      service.methods.map(({ name, input, output }) => [
        `${service.name}/${name}`,
        { path: `${file.package}.${service.name}/${name}`, input: types.get(input), output: types.get(output) },
      ]),
    ),
  );
}
