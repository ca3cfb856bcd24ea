import { cardNode, htmlNode, numberText, tableNode } from './nodes.js';

/**
 * The totals of a site's sent.jsonl.
 * @typedef {{ kind: string, messages: number, bytes: number, masked: number, noised: number }} SentKind
 * @typedef {{ since: string, kinds: SentKind[] }} Sent
 */

/** @type {Record<string, string>} */
const sentTitles = {
  statistics: 'Column statistics', update: 'Model updates', 'held-out-sums': 'Sums over held-out rows',
  'running-statistics': 'Statistics of batch norm',
  'tree-sums': 'Sums for the trees', 'tree-record': 'Trees that all sites computed', announce: 'Announcements of updates',
  leave: 'Final report',
};

/**
 * Returns the data that a run's ε protects. Some summaries name only the kind of privacy.
 * @param {{ privacy_unit?: string, privacy?: string }} result
 */
export const unitOfEpsilon = result => result.privacy_unit ?? (result.privacy === 'samples' ? 'row' : 'site');

/**
 * Returns the card of a private model's guarantee and of a site's own account, or none for any other run.
 * @param {{ privacy_statement?: { text: string }, spending_text?: string }} result
 */
export function privacyCards({ privacy_statement: statement, spending_text: spending }) {
  const texts = [statement?.text, spending].flatMap(text => (text ? [htmlNode('p', '', text)] : []));
  return texts.length === 0 ? [] : [cardNode('Privacy', '', ...texts)];
}

/**
 * Returns the card of the messages that left a site, or none for any other run.
 * @param {{ sent?: Sent, epsilon?: number, privacy_unit?: string }} result
 */
export function sentCards({ sent, epsilon, privacy_unit: unit }) {
  if (!sent) return [];
  /** @type {(part: number, messages: number) => string} */
  const share = (part, messages) => (part === 0 ? 'none' : part === messages ? 'all' : numberText(part));
  /** @type {(title: string, kinds: SentKind[]) => string[]} */
  const row = (title, kinds) => {
    const [messages, bytes, masked, noised] = /** @type {const} */ (['messages', 'bytes', 'masked', 'noised'])
      .map(name => kinds.reduce((sum, kind) => sum + kind[name], 0));
    return [title, numberText(messages), numberText(bytes), share(masked, messages), share(noised, messages)];
  };
  const named = sent.kinds.filter(({ kind }) => Object.hasOwn(sentTitles, kind));
  const others = sent.kinds.filter(kind => !named.includes(kind));
  const rows = [...named.map(kind => row(sentTitles[kind.kind], [kind])), row('Enrolment, keys and progress', others)];
  const since = new Date(sent.since).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'short' });
  const spent = epsilon == null ? '' : `, and this site has spent an ε of ${numberText(epsilon)} per ${unit}`;
  return [cardNode(
    'What this site sent', `Every message since ${since}, from sent.jsonl. Secure aggregation masks a message; noise is the site’s own.`,
    tableNode(['Content', 'Messages', 'Bytes', 'Masked', 'With noise'], [...rows, row('In all', sent.kinds)]),
    unit ? htmlNode('p', '', `Differential privacy protects each ${unit}${spent}.`) : '')];
}
