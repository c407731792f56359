// Numbers, times and rules as text.

/** @import {Decision, Revision, Rule} from './api.js' */

/** The values of the API's enum `Check` that the page distinguishes. A source test compares them with the enum. */
export const CHECK = Object.freeze({
  ConnectionTracking: 'connection tracking',
  End: 'end',
  EndOfTier: 'end of tier',
  Failsafe: 'failsafe',
});

/** @param {number} value */
export const number = value => value.toLocaleString('en');

/**
 * @param {number} count
 * @param {string} one
 * @param {string} [several]
 */
export const many = (count, one, several = `${one}s`) => `${number(count)} ${count === 1 ? one : several}`;

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 60) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} d`;
}

/** @param {number} seconds */
export const ago = seconds => (seconds < 5 ? 'now' : `${duration(seconds)} ago`);

/**
 * The time of day, with the date unless it is today.
 * @param {Date} date
 */
export function time(date) {
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? date.toLocaleTimeString('en-GB') : date.toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'short' });
}

/**
 * `a, b and 3 more`.
 * @param {string[]} names
 */
export const some = names => names.slice(0, 4).join(', ') + (names.length > 4 ? ` and ${number(names.length - 4)} more` : '');

/**
 * The node writes a rule as text. A node of an older version sends only the rule.
 * @param {string | undefined} text
 * @param {Rule} rule
 */
export const ruleText = (text, rule) => text ?? JSON.stringify(rule);

/**
 * `default › web › rule 1`.
 * @param {Omit<Decision, 'verdict'>} decision
 */
export function decisionText({ tier, policy, rule, check }) {
  const name = policy && [policy.namespace, policy.name].filter(Boolean).join('/');
  return [tier, name, rule && `rule ${rule}`, check === CHECK.End ? 'no policy or profile' : check].filter(Boolean).join(' › ');
}

/**
 * The reason of a change, or else its objects.
 * @param {Revision} revision
 */
export function summary({ spec: { reason, changes = [] } }) {
  const objects = changes.filter(change => change.kind !== 'Trial');
  if (reason || objects.length === 0) return reason ?? '';
  return `${objects[0].operation} ${objects[0].name}${objects.length > 1 ? ` and ${objects.length - 1} more` : ''}`;
}

/**
 * One argument of a command that the user can paste into a shell. A link to the page can contain any text.
 * @param {string} text
 */
export const shellWord = (text) => (/^[\w.,:/=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
