// Calls the admin API over gRPC-Web. All URLs are relative, so the console also works behind a reverse proxy.

import { decode, encode, parseMethods } from './protobuf.js';

export const Code = { notFound: 5, permissionDenied: 7, unimplemented: 12, unavailable: 14, unauthenticated: 16 };

const CALL_TIMEOUT_MS = 20_000;
const FRAME_HEADER_BYTES = 5;
const TRAILERS_FLAG = 0x80;
const CREDENTIALS_KEY = 'dohle.authorization';

/** A failed call. The server puts its advice on a line that starts with "hint: ". */
class ApiError extends Error {
  constructor(code, text) {
    const [message, ...hints] = text.split('\nhint: ');
    super(message);
    this.code = code;
    this.hint = hints.join(' ');
  }
}

/** The Authorization header. It is kept for this tab only. */
export const credentials = {
  get: () => sessionStorage.getItem(CREDENTIALS_KEY),
  set: (header) => sessionStorage.setItem(CREDENTIALS_KEY, header),
  clear: () => sessionStorage.removeItem(CREDENTIALS_KEY),
};

let methods;

async function loadMethods() {
  const response = await fetch('console/admin.schema');
  if (!response.ok) throw new ApiError(Code.unavailable, await describeHttpError(response));
  return parseMethods(new Uint8Array(await response.arrayBuffer()));
}

async function describeHttpError(response) {
  const text = await response.text();
  return text.startsWith('error: ') ? text.slice('error: '.length) : `the server returned HTTP ${response.status}`;
}

function connectionError(error) {
  if (error instanceof ApiError || error.name === 'AbortError') return error;
  const problem = error.name === 'TimeoutError' ? 'did not respond in time' : 'cannot be reached';
  return new ApiError(Code.unavailable, `${location.host} ${problem}`);
}

function checkStatus(headers) {
  const code = Number(headers.get('grpc-status'));
  if (code !== 0) throw new ApiError(code, decodeURIComponent(headers.get('grpc-message') ?? `gRPC status ${code}`));
}

/**
 * Starts a call, and returns an async iterator over its replies once the server has accepted it. Aborting `signal`
 * closes the connection, which cancels the call on the server.
 */
export async function open(name, request = {}, { signal, onHeaders, authorization = credentials.get() } = {}) {
  methods ??= loadMethods().catch((error) => {
    methods = undefined;
    throw connectionError(error);
  });
  const { path, input, output } = (await methods).get(name);
  const message = encode(input, request);
  const body = new Uint8Array(FRAME_HEADER_BYTES + message.length);
  new DataView(body.buffer).setUint32(1, message.length);
  body.set(message, FRAME_HEADER_BYTES);
  // Without an explicit header, the browser would add a password that it remembers from /metrics.
  const headers = { 'content-type': 'application/grpc-web+proto', authorization: authorization ?? 'None' };
  try {
    const response = await fetch(path, { method: 'POST', headers, body, signal });
    if (!response.ok) throw new ApiError(Code.unavailable, await describeHttpError(response));
    onHeaders?.(response.headers);
    checkStatus(response.headers);
    return readReplies(response, output);
  } catch (error) {
    throw connectionError(error);
  }
}

async function* readReplies(response, type) {
  const reader = response.body.getReader();
  let [buffer, hasStatus] = [new Uint8Array(), response.headers.has('grpc-status')];
  try {
    for (let chunk; !(chunk = await reader.read()).done;) {
      const joined = new Uint8Array(buffer.length + chunk.value.length);
      joined.set(buffer);
      joined.set(chunk.value, buffer.length);
      for (buffer = joined; buffer.length >= FRAME_HEADER_BYTES;) {
        const end = FRAME_HEADER_BYTES + new DataView(buffer.buffer, buffer.byteOffset).getUint32(1);
        if (buffer.length < end) break;
        const [flags, payload] = [buffer[0], buffer.subarray(FRAME_HEADER_BYTES, end)];
        buffer = buffer.subarray(end);
        if (flags & TRAILERS_FLAG) {
          const lines = new TextDecoder().decode(payload).matchAll(/^([^:\r\n]+): *(.*)/gm);
          checkStatus(new Map([...lines].map(([, name, value]) => [name, value])));
          hasStatus = true;
        } else {
          yield decode(type, payload);
        }
      }
    }
  } catch (error) {
    throw connectionError(error);
  } finally {
    reader.cancel().catch(() => {}); // the stream may have failed already
  }
  // Without this check, a list that was cut off would look complete.
  if (!hasStatus) throw new ApiError(Code.unavailable, 'the response ended early');
}

/** Returns all replies of a call that ends by itself. The array has `isIncomplete` if the node marked it so. */
export async function list(name, request, { signal, timeoutMs = CALL_TIMEOUT_MS, ...options } = {}) {
  const signals = [AbortSignal.timeout(timeoutMs), signal].filter(Boolean);
  const replies = [];
  const onHeaders = (headers) => {
    if (headers.has('dohle-incomplete')) replies.isIncomplete = true;
    options.onHeaders?.(headers);
  };
  for await (const reply of await open(name, request, { ...options, onHeaders, signal: AbortSignal.any(signals) })) {
    replies.push(reply);
  }
  return replies;
}

/** Returns the reply of a unary call. */
export async function call(name, request, options) {
  return (await list(name, request, options))[0];
}

/** Resolves after a delay, or rejects when `signal` is aborted. */
export function sleep(ms, signal) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const onAbort = () => reject(signal.reason);
    signal?.addEventListener('abort', onAbort, { once: true });
    setTimeout(() => {
      signal?.removeEventListener('abort', onAbort);
      resolve();
    }, ms);
  });
}
