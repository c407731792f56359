// The form for a rule or a port forward. Each of its fields is a flag of the command.

/** @import {Values} from './forms.js' */

import { h } from './dom.js';
import { commandWords } from './format.js';
import { checkbox, field, hostChoices, listFlags, menu, showForm, switchFlag, textFlag } from './forms.js';
import { state } from './frame.js';

/** @type {[string, string][]} */
const KINDS = [['allow', 'Allow'], ['deny', 'Deny'], ['port-forward', 'Forward a port'], ['masquerade', 'Masquerade']];

/** @type {[string, string][]} */
const DIRECTIONS = [['', 'incoming'], ['out', 'outgoing'], ['forward', 'forwarded']];

const LISTS = ['from', 'to', 'on', 'out-on', 'at'];
const SWITCHES = ['out', 'forward', 'reject', 'masquerade'];

/** The fields below "More options", which is open if one of them has a value. */
const RARE = ['direction', 'on', 'out-on', 'at', 'limit', 'reject', 'masquerade'];

export const addRule = () => showForm({ title: 'Add a rule', values: { kind: 'allow' }, fields, words, redrawnBy: 'kind' });

/**
 * @param {string} command
 * @param {string | null} [expires]
 */
export function changeRule(command, expires) {
  const values = parse(command);
  if (expires) values.for = `${Math.max(1, Math.round((Date.parse(expires) - Date.now()) / 60000))}m`;

  showForm({ title: 'Change a rule', values, fields, words: typed => words(typed, [...clearedComment(values, typed), `--instead-of=${command}`]), redrawnBy: 'kind' });
}

/**
 * The command that takes a rule back.
 * @param {string} command
 */
export function removal(command) {
  const values = parse(command);
  for (const option of ['comment', 'limit', 'reject', 'masquerade']) delete values[option];

  return words(values, ['--remove']);
}

/**
 * The fields of a command that the node has printed.
 * @param {string} command
 */
export function parse(command) {
  const [kind, ...rest] = commandWords(command);
  /** @type {Values} */
  const values = { kind };

  while (rest.length > 0) {
    const word = rest.shift() ?? '';
    const name = word.slice(2);
    if (!word.startsWith('--')) values.ports = word;
    else if (name === 'out' || name === 'forward') values.direction = name;
    else if (SWITCHES.includes(name)) values[name] = 'on';
    else values[name] = [values[name], rest.shift()].filter(Boolean).join(' ');
  }
  return values;
}

/**
 * @param {Values} values
 * @param {string[]} [moreFlags]
 */
function words(values, moreFlags = []) {
  const { kind, ports = '', direction } = values;
  const port = ports.trim().replace(/\s*,\s*/g, ',');

  return [
    kind,
    ...(direction && ['allow', 'deny'].includes(kind) ? [`--${direction}`] : []),
    ...LISTS.flatMap(name => listFlags(values, name)),
    ...['limit', 'comment', 'for'].flatMap(name => textFlag(values, name)),
    ...['reject', 'masquerade'].flatMap(name => switchFlag(values, name)),
    ...moreFlags,
    ...(ports && kind !== 'masquerade' ? ['--', port] : []),
  ];
}

/**
 * A command without a comment keeps the stored one.
 * @param {Values} before
 * @param {Values} after
 */
const clearedComment = (before, after) => (before.comment && !after.comment ? ['--comment='] : []);

/** @param {Values} values */
function fields(values) {
  const hosts = hostChoices();
  const port = field(values, 'ports', 'Port or service', { hint: 'https, 8080/tcp or any', choices: state.facts.services, required: true });
  const networks = field(values, 'from', 'From', { hint: 'anywhere' });
  const on = field(values, 'on', 'Arriving at the interface', { hint: 'any' });
  const outOn = field(values, 'out-on', 'Leaving at the interface', { hint: 'eth0', required: values.kind === 'masquerade' });
  const at = field(values, 'at', 'At the hosts', { hint: 'this host', choices: hosts });

  let usual = [port, field(values, 'from', 'From', { hint: 'anywhere', choices: hosts }), field(values, 'to', 'To', { hint: 'this host', choices: hosts })];
  let rare = [
    menu(values, 'direction', 'Direction', DIRECTIONS),
    on,
    h('fieldset.form', h('legend', 'For forwarded connections'), outOn, at),
    values.kind === 'allow' ? field(values, 'limit', 'Limit for each address', { hint: '6/30s' }) : checkbox(values, 'reject', 'Answer with an error'),
  ];
  if (values.kind === 'port-forward') {
    usual = [port, field(values, 'to', 'Target', { hint: '10.0.0.5:80', required: true }), at];
    rare = [networks, on, checkbox(values, 'masquerade', 'Hide the clients behind the address of the host')];
  } else if (values.kind === 'masquerade') {
    usual = [on, outOn, at];
    rare = [networks];
  }

  const isOpen = RARE.some(name => values[name]) || (Boolean(values.from) && !['allow', 'deny'].includes(values.kind));
  return [
    menu(values, 'kind', 'Action', KINDS),
    usual,
    h('.halves', field(values, 'comment', 'Comment'), field(values, 'for', 'Ends after', { hint: 'never, or 2h' })),
    h('details', { open: isOpen }, h('summary', 'More options'), h('.form', rare)),
  ];
}
