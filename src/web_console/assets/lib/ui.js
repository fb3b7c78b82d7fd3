// The components that all pages share. Preact inserts every value as a text node, so names and records are safe.

import htm from 'htm';
import { h } from 'preact';
import { useId, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { Code } from './api.js';
import { UNKNOWN, capitalize, formatCount } from './format.js';
import { linkTo, setParams, useAction, useLive, useRoute } from './hooks.js';

export const html = htm.bind(h);

const TOAST_MS = 5_000;
const NODE_COLOURS = 6;

const ICONS = {
  cluster:
    'M12 3a2.5 2.5 0 1 0 .01 0M5 16a2.5 2.5 0 1 0 .01 0M19 16a2.5 2.5 0 1 0 .01 0M10.5 8 6.5 16M13.5 8l4 8M8 18.5h8',
  topics: 'M3 8l9-4.5L21 8l-9 4.5zM3 12.5l9 4.5 9-4.5M3 16.5l9 4.5 9-4.5',
  groups: 'M9 5a3.5 3.5 0 1 0 .01 0M2.5 20c.5-6.5 12.5-6.5 13 0M16 5.5c3.5 1 3.5 5 0 6M18.5 15.5c1.8.8 2.8 2.3 3 4.5',
  transactions: 'M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4',
  schemas: 'M9 4C4 4 9 12 4 12c5 0 0 8 5 8M15 4c5 0 0 8 5 8-5 0 0 8-5 8',
  mirrors: 'M9 9h11v11H9zM15 9V4H4v11h5',
  history: 'M4 12a8.5 8.5 0 1 0 2.5-6L4 8.5M4 4v4.5h4.5M12.5 8v4.5l3 2',
  operations: 'M4 7h9M17 7h3M4 17h3M11 17h9M15 5a2 2 0 1 0 .01 0M9 15a2 2 0 1 0 .01 0',
  access: 'M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3M12 15v1.5',
  audit: 'M6 3h12v18H6zM9.5 8h5M9.5 12h5M9.5 16h2.5',
  theme: 'M20 14A8.5 8.5 0 1 1 10 4a7 7 0 0 0 10 10z',
  keyboard: 'M3 6h18v12H3zM7 10h.01M12 10h.01M17 10h.01M8 14h8',
  logout: 'M10 4H5v16h5M10 12h10M16 8l4 4-4 4',
  close: 'M6 6l12 12M18 6 6 18',
};

export function Icon({ name }) {
  return html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${ICONS[name]} /></svg>`;
}

export function Page({ title, parent, badge, subtitle, actions, children }) {
  useLayoutEffect(() => {
    document.title = `${title} · Dohle`;
  }, [title]);
  return html`
    <header class="page-header">
      <div>
        ${parent && html`<a class="breadcrumb" href=${linkTo([parent])}>${capitalize(parent)}</a>`}
        <div class="row"><h1>${title}</h1>${badge}</div>
        ${subtitle && html`<p class="muted">${subtitle}</p>`}
      </div>
      <div class="row">${actions}</div>
    </header>
    ${children}`;
}

export function Card({ title, note, actions, children }) {
  return html`
    <section class="card">
      ${
        (title || actions) &&
        html`
        <header>
          ${title && html`<div><h2>${title}</h2>${note && html`<p class="muted">${note}</p>`}</div>`}
          ${actions && html`<div class="row">${actions}</div>`}
        </header>`
      }
      ${children}
    </section>`;
}

/** A row of figures. Each item is `[label, value, tone]`. */
export function Stats({ items }) {
  return html`
    <dl class="stats">
      ${items.filter(Boolean).map(
        ([label, value, tone]) => html`
        <div><dt>${label}</dt><dd class=${tone}>${value}</dd></div>`,
      )}
    </dl>`;
}

/** `tone` is "good", "warning", "bad" or "accent". */
export function Badge({ tone = '', children }) {
  return html`<span class="badge ${tone}">${children}</span>`;
}

/** States how many partitions lack a leader or a replica. Only the findings say whether a resource is healthy. */
export function ReplicationBadge({ offline, underReplicated }) {
  if (offline) return html`<${Badge} tone="bad">${formatCount(offline)} offline<//>`;
  if (underReplicated) return html`<${Badge} tone="warning">${formatCount(underReplicated)} under-replicated<//>`;
  return html`<${Badge}>In sync<//>`;
}

export const nodeColour = (id) => `node-${(id + NODE_COLOURS - 1) % NODE_COLOURS}`;

/** Lists node ids in their colours. Those that are missing from `inSync` are crossed out. */
export function NodeIds({ ids, inSync = ids }) {
  const chip = (id) =>
    inSync.includes(id)
      ? html`<span class="chip ${nodeColour(id)}">${id}</span>`
      : html`<s class="chip" title="Not in sync">${id}</s>`;
  return html`<span class="chips">${ids.length ? ids.map(chip) : UNKNOWN}</span>`;
}

export function Empty({ title, children }) {
  return html`<div class="empty"><strong>${title}</strong><p>${children}</p></div>`;
}

export function Loading() {
  return html`<div class="loading" role="status" aria-label="Loading"><i /><i /><i /></div>`;
}

export function Notice({ tone = '', title, children }) {
  return html`
    <div class="notice ${tone}" role=${tone.startsWith('bad') ? 'alert' : 'status'}>
      <strong>${title}</strong>${children && html`<div>${children}</div>`}
    </div>`;
}

/** Renders the spans in backticks of a server's message as code. */
export const withCode = (text) => text.split('`').map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

export function ErrorNotice({ error, note }) {
  if (!error) return null;
  const message = error.message.replace(/^[A-Z_]+: /, ''); // Kafka's name for the error adds nothing here
  const details = [error.hint && `Hint: ${error.hint}.`, note].filter(Boolean).join(' ');
  return html`<${Notice} tone="bad" title=${withCode(capitalize(message))}>${details && withCode(details)}<//>`;
}

const INCOMPLETE_LIST = { message: 'this list may be incomplete, because a coordinator is offline or moving' };

/** Renders the result of `useQuery` with the function in `children`, or its loading or error state. */
export function Result({ query: { data, error }, children }) {
  if (error?.code === Code.permissionDenied) {
    return html`<${Empty} title="You do not have access">${withCode(error.message)}.<//>`;
  }
  return html`
    <${ErrorNotice} error=${error} note=${data && 'The data below may be out of date.'} />
    <${ErrorNotice} error=${data?.isIncomplete && INCOMPLETE_LIST} />
    ${data ? children(data) : !error && html`<${Loading} />`}`;
}

export function Tabs({ base, names, current }) {
  return html`
    <nav class="tabs" aria-label="Sections">
      ${names.map(
        (name) => html`
        <a href=${linkTo([...base, name])} aria-current=${name === current && 'page'}>${capitalize(name)}</a>`,
      )}
    </nav>`;
}

/** A text box that keeps its value in the URL parameter `filter`. */
export function Filter({ label, value = '' }) {
  const onInput = (event) => setParams({ filter: event.target.value });
  return html`<input type="search" aria-label=${label} placeholder=${label} value=${value} onInput=${onInput} />`;
}

export const matches = (filter = '', ...texts) => texts.some((it) => it.toLowerCase().includes(filter.toLowerCase()));

/** A labelled input. `options` makes it a list of `[value, label]` choices, and `rows` makes it a text area. */
export function Field({ label, help, options, ...props }) {
  const id = useId();
  const option = ([value, text]) =>
    html`<option value=${value} defaultSelected=${value === props.defaultValue}>${text}</option>`;
  const control = options
    ? html`<select id=${id} ...${props} defaultValue=${undefined}>${options.map(option)}</select>`
    : html`<${props.rows ? 'textarea' : 'input'} id=${id} autocomplete="off" spellcheck=${false} ...${props} />`;
  return html`
    <div class="field"><label for=${id}>${label}</label>${control}${help && html`<small>${help}</small>`}</div>`;
}

export function Checkbox({ label, ...props }) {
  return html`<label class="checkbox"><input type="checkbox" ...${props} />${label}</label>`;
}

/** Keeps its value in the URL parameter `internal`. */
export function InternalTopicsSwitch() {
  const onChange = (event) => setParams({ internal: event.target.checked ? 1 : '' });
  const isChecked = Boolean(useRoute().params.internal);
  return html`<${Checkbox} label="Show internal topics" checked=${isChecked} onChange=${onChange} />`;
}

/** Wraps a submit handler, which receives the form's values by name. */
export const withValues = (handler) => (event) => {
  event.preventDefault();
  handler(Object.fromEntries(new FormData(event.currentTarget)));
};

/** Parses lines of the form `key=value` into pairs. */
export function parsePairs(text) {
  return text
    .split('\n')
    .filter((line) => line.trim())
    .map((line) => {
      const [, key, value] = line.match(/^([^=]+)=(.*)$/s) ?? [];
      if (!key) throw new Error(`the line "${line}" must have the form key=value`);
      return [key.trim(), value.trim()];
    });
}

/** A modal form. It closes when `onSubmit` succeeds, unless that returns false, and shows the error if it fails. */
export function Dialog({ title, submit, isDangerous, isDisabled, onSubmit, onInput, onClose, children }) {
  const [dialog, action] = [useRef(), useAction()];
  useLayoutEffect(() => {
    dialog.current.showModal();
    dialog.current.querySelector('input, select, textarea')?.focus();
  }, []);
  const close = () => dialog.current?.close();
  const run = (values) => action.run(async () => (await onSubmit(values)) === false || close());
  // A key that is held down must not confirm a preview.
  const onKeyDown = (event) => event.repeat && event.key === 'Enter' && event.preventDefault();
  // A change that was sent cannot be cancelled, so the dialog stays open until the outcome is known.
  const onCancel = (event) => action.isBusy && event.preventDefault();
  const cannotSubmit = useLive().connection === 'lost' || isDisabled || action.isBusy;
  const note = action.error?.code === Code.unavailable && 'The change may have been made. Check before you retry.';
  return html`
    <dialog ref=${dialog} aria-label=${title} onClose=${onClose} onCancel=${onCancel}>
      <form onSubmit=${withValues(run)} onInput=${onInput} onKeyDown=${onKeyDown}>
        <header>
          <h2>${title}</h2>
          <button type="button" class="plain" aria-label="Close" disabled=${action.isBusy} onClick=${close}>
            <${Icon} name="close" />
          </button>
        </header>
        ${children}
        <${ErrorNotice} error=${action.error} note=${note} />
        ${
          submit &&
          html`
          <footer>
            <button type="button" disabled=${action.isBusy} onClick=${close}>Cancel</button>
            <button class=${isDangerous ? 'danger' : 'primary'} disabled=${cannotSubmit}>${submit}</button>
          </footer>`
        }
      </form>
    </dialog>`;
}

/** A button that opens the component `dialog`, and passes the remaining properties to it. */
export function DialogButton({ label, kind, disabled, dialog, ...props }) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <button type="button" class=${kind} disabled=${disabled} onClick=${() => setOpen(true)}>${label}</button>
    ${isOpen && html`<${dialog} ...${props} onClose=${() => setOpen(false)} />`}`;
}

/** Briefly confirms that an action has succeeded. */
export function toast(message) {
  const element = Object.assign(document.createElement('p'), { textContent: message });
  document.getElementById('toasts').replaceChildren(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
