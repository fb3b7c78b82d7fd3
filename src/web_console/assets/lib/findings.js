// Shows the findings that the node reports. The console never decides by itself that something is wrong, so it cannot
// disagree with `dohle status` or with the alerts.

import { capitalize, pluralize } from './format.js';
import { linkTo, useLive } from './hooks.js';
import { Badge, html, toast, withCode } from './ui.js';

const TONES = { critical: 'bad', warning: 'warning', advice: 'accent' };

/** The page of each kind of subject. */
const PAGES = { node: 'cluster', topic: 'topics', group: 'groups' };

/** The node shortens a longer name in a subject, and escapes control characters. See src/base/quote.rs. */
const MAX_QUOTED_CHARS = 255;
const ESCAPES = { '\0': '\\0', '\t': '\\t', '\n': '\\n', '\r': '\\r' };

function quote(name) {
  const characters = [...name];
  const escape = (it) => ESCAPES[it] ?? `\\u{${it.codePointAt(0).toString(16)}}`;
  const start = characters
    .slice(0, MAX_QUOTED_CHARS)
    .join('')
    .replace(/\p{Cc}/gu, escape);
  return characters.length > MAX_QUOTED_CHARS ? `${start}...` : start;
}

/** Returns the cluster's findings, the most severe first. Undefined means that the user may not see them. */
export const useFindings = () => useLive().status?.findings;

/** Selects the findings about a topic or a group. */
export function findingsAbout(findings, kind, name) {
  const subject = `${kind} ${quote(name)}`;
  return findings?.filter((finding) => finding.subject === subject);
}

/** Selects the findings that a node causes. */
export const findingsOfNode = (findings, id) => findings?.filter((finding) => finding.nodeIds.includes(id));

/** Advice does not count, because nothing is broken. */
export const problemsOf = (findings = []) =>
  findings.filter(({ severity }) => ['critical', 'warning'].includes(severity));

/** Names the most severe problem. Renders its children if there is none. */
export function ProblemBadge({ findings, children }) {
  const [worst] = problemsOf(findings);
  if (!worst) return children;
  return html`<${Badge} tone=${TONES[worst.severity]}>${capitalize(worst.id.replaceAll('_', ' '))}<//>`;
}

/** Counts the problems. It is green only if the node has looked for problems, and has found none. */
export function HealthBadge({ findings }) {
  const isLost = useLive().connection === 'lost';
  if (isLost) return html`<${Badge} tone="bad">Unknown<//>`;
  if (!findings) return null;
  const problems = problemsOf(findings);
  if (!problems.length) return html`<${Badge} tone="good">Healthy<//>`;
  return html`<${Badge} tone=${TONES[problems[0].severity]}>${pluralize(problems.length, 'problem')}<//>`;
}

/** Lists the problems, and folds the advice away below them. */
export function Findings({ findings = [] }) {
  const problems = problemsOf(findings);
  const advice = findings.filter((finding) => finding.severity === 'advice');
  if (!problems.length && !advice.length) return null;
  const list = (items) => html`<ul>${items.map((finding) => html`<${Finding} ...${finding} />`)}</ul>`;
  return html`
    <section class="card findings" aria-label="Findings" tabindex="0">
      ${problems.length > 0 && list(problems)}
      ${
        advice.length > 0 &&
        html`<details><summary>${pluralize(advice.length, 'suggestion')}</summary>${list(advice)}</details>`
      }
    </section>`;
}

const toSentence = (text) => `${capitalize(text.replace(/\.$/, ''))}.`;

function Finding({ severity, id, subject, sentence, hint, command, evidence }) {
  const [, kind, name] = subject.match(/^(node|topic|group) (.*)$/s) ?? [];
  // A name that was shortened or escaped would lead to another group.
  const hasLink = kind && !/\\|\.\.\.$/.test(name);
  const toItem = ({ name, value }) => {
    const isTransaction = name === 'transactional_id' && !/\\|\.\.\.$/.test(value);
    const content = isTransaction ? html`<a href=${linkTo(['transactions', value])}>${value}</a>` : value;
    return html` · ${name.replaceAll('_', ' ')} ${content}`;
  };
  return html`
    <li class=${TONES[severity]}>
      <${Badge} tone=${TONES[severity]}>${capitalize(severity)}<//>
      <div>
        <p><b>${withCode(sentence)}</b>${hint && html` ${withCode(toSentence(hint))}`}</p>
        ${command && html`<${Command} command=${command} />`}
        <p class="muted evidence">
          <code>${id}</code>${hasLink && html` · <a href=${linkTo([PAGES[kind], name])}>${subject}</a>`}
          ${evidence.map(toItem)}
        </p>
      </div>
    </li>`;
}

function Command({ command }) {
  const copy = async ({ currentTarget }) => {
    getSelection().selectAllChildren(currentTarget.previousElementSibling);
    // Browsers offer the clipboard API only over HTTPS and on localhost. Elsewhere, the selection is copied.
    const written = navigator.clipboard?.writeText(command).then(
      () => true,
      () => false,
    );
    const isCopied = (await written) || document.execCommand('copy');
    toast(isCopied ? 'Copied the command' : 'Press Ctrl+C to copy the selected command');
  };
  return html`<div class="command"><code>${command}</code><button class="small" onClick=${copy}>Copy</button></div>`;
}
