// A sortable table that renders only the visible rows, so that long lists scroll smoothly.

import { useMemo, useState } from 'preact/hooks';
import { html } from './ui.js';

/** The height of a row in style.css, in pixels. */
const ROW_HEIGHT = 44;
/** Shorter tables are rendered completely, so that the browser's search finds their rows. */
const MAX_COMPLETE_ROWS = 200;
/** The number of rows above and below the visible ones that are rendered too. */
const EXTRA_ROWS = 10;

const compare = (a = -1, b = -1) => (a < b ? -1 : Number(a > b));

/**
 * Each column has a `title` and a function `cell(row)`. These are optional: a `width` in rem, a function `sortBy(row)`,
 * `isNumber` to align it to the right, and `isMinor` to hide it on narrow screens.
 */
export function Table({ label, columns, rows, empty }) {
  const [{ column, direction }, setOrder] = useState({});
  const [scrolledRows, setScrolledRows] = useState(0);
  const sortBy = columns[column]?.sortBy;
  const sort = () => (sortBy ? rows.toSorted((a, b) => direction * compare(sortBy(a), sortBy(b))) : rows);
  const sorted = useMemo(sort, [rows, column, direction]);
  if (!rows.length) return empty;

  const isLong = rows.length > MAX_COMPLETE_ROWS;
  const count = isLong ? Math.ceil(innerHeight / ROW_HEIGHT) + 2 * EXTRA_ROWS : rows.length;
  const first = Math.max(0, Math.min(scrolledRows - EXTRA_ROWS, rows.length - count));
  const spacer = (rows) => rows > 0 && html`<tr aria-hidden="true" style=${{ height: `${rows * ROW_HEIGHT}px` }} />`;
  const classOf = ({ isNumber, isMinor }) => `${isNumber ? 'number' : ''} ${isMinor ? 'minor' : ''}`;
  const header = (it, index) => {
    const next = column === index ? -direction : it.isNumber ? -1 : 1;
    const order = column === index ? (direction > 0 ? 'ascending' : 'descending') : undefined;
    const onClick = () => setOrder({ column: index, direction: next });
    return html`
      <th class=${classOf(it)} style=${{ width: it.width && `${it.width}rem` }} aria-sort=${order}>
        ${it.sortBy ? html`<button type="button" onClick=${onClick}>${it.title}</button>` : it.title}
      </th>`;
  };
  const onScroll = (event) => setScrolledRows(Math.floor(event.currentTarget.scrollTop / ROW_HEIGHT));
  return html`
    <div class="table ${isLong ? 'long' : ''}" role="region" aria-label=${label} tabindex="0" onScroll=${onScroll}>
      <table aria-rowcount=${rows.length + 1}>
        <thead><tr>${columns.map(header)}</tr></thead>
        <tbody>
          ${spacer(first)}
          ${sorted.slice(first, first + count).map(
            (row, index) => html`
            <tr key=${first + index} aria-rowindex=${first + index + 2}>
              ${columns.map((it) => html`<td class=${classOf(it)}>${it.cell(row)}</td>`)}
            </tr>`,
          )}
          ${spacer(rows.length - first - count)}
        </tbody>
      </table>
    </div>`;
}

/** Returns a sortable column of numbers. */
export function numberColumn(title, value, format, options) {
  return { title, isNumber: true, width: 7, sortBy: value, cell: (row) => format(value(row)), ...options };
}

/** Returns a sortable column of texts. Long texts are cut off, and shown completely in a tooltip. */
export function textColumn(title, value, { link, ...options } = {}) {
  const cell = (row) => html`<${link ? 'a' : 'span'} href=${link?.(row)} title=${value(row)}>${value(row)}<//>`;
  return { title, sortBy: value, cell, ...options };
}
