// Shows how full a disk is. The findings decide whether that is a problem, so the bar has no thresholds.

import { formatBytes } from './format.js';
import { Badge, html } from './ui.js';

export function DiskMeter({ path, isFailed, totalBytes, freeBytes }) {
  if (isFailed) return html`<div class="disk" title=${path}><${Badge} tone="bad">Failed<//></div>`;
  if (!totalBytes) return html`<div class="disk muted" title=${path}>The space is unknown</div>`;
  const percent = Number(((totalBytes - freeBytes) * 100n) / totalBytes);
  return html`
    <div class="disk" title=${path}>
      <progress aria-label="Space used on ${path}" max="100" value=${percent} />
      <span class="muted">${percent}% used · ${formatBytes(freeBytes)} free</span>
    </div>`;
}
