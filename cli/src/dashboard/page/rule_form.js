// The form for a rule or a port forward. It changes only the fields in FIELDS, and returns all others as they came.

/** @import {RuleCommand, Spec} from './api.js' */
/** @import {Values} from './forms.js' */

import { h } from './dom.js';
import { checkbox, field, hostChoices, lifetimeField, listValues, menu, showForm } from './forms.js';
import { state } from './frame.js';

/** @type {[string, string][]} */
const KINDS = [
  ['allow', 'Allow'],
  ['deny', 'Deny'],
  ['portForward', 'Forward a port'],
  ['masquerade', 'Masquerade'],
];

/** @type {[string, string][]} */
const DIRECTIONS = [
  ['', 'incoming'],
  ['out', 'outgoing'],
  ['forward', 'forwarded'],
];

/** @type {Record<string, 'ports' | 'list' | 'text' | 'switch' | 'direction'>} The fields of a rule, each with its kind of input. */
const FIELDS = {
  ports: 'ports',
  out: 'direction',
  forward: 'direction',
  from: 'list',
  to: 'list',
  except: 'list',
  address: 'list',
  source: 'list',
  on: 'list',
  outOn: 'list',
  at: 'list',
  limit: 'text',
  comment: 'text',
  reject: 'switch',
  masquerade: 'switch',
  pastDocker: 'switch',
};

/** The fields below "More options", which is open if one of them has a value. */
const RARE = ['direction', 'except', 'address', 'source', 'on', 'outOn', 'at', 'limit', 'reject', 'masquerade', 'pastDocker'];

export const addRule = () => showForm({ title: 'Add a rule', values: { kind: 'allow' }, fields, command: values => toCommand(values, {}), redrawnBy: 'kind' });

/**
 * @param {RuleCommand} stored
 * @param {string | null} [expires]
 */
export function changeRule(stored, expires) {
  const [[kind, spec]] = Object.entries(stored);
  const values = toValues(kind, spec);
  if (expires) values.for = `${Math.max(1, Math.round((Date.parse(expires) - Date.now()) / 60000))}m`;

  showForm({ title: 'Change a rule', values, fields, command: typed => ({ ...toCommand(typed, spec), insteadOf: stored }), redrawnBy: 'kind' });
}

/**
 * @param {string} kind
 * @param {Spec} spec
 */
function toValues(kind, spec) {
  /** @type {Values} */
  const values = { kind };

  for (const [name, input] of Object.entries(FIELDS)) {
    if (!spec[name]) continue;
    if (input === 'direction') values.direction = name;
    else values[name] = [spec[name]].flat().join(' ');
  }
  return values;
}

/**
 * @param {Values} values
 * @param {Spec} stored
 */
function toCommand(values, stored) {
  const { kind, direction } = values;
  const spec = { ...stored };

  for (const [name, input] of Object.entries(FIELDS)) {
    const text = values[name];
    if (name === direction) spec[name] = true;
    else if (!text) delete spec[name];
    else if (input === 'ports') spec[name] = [text.trim().replace(/\s*,\s*/g, ',')];
    else if (input === 'list') spec[name] = listValues(text);
    else if (input === 'switch') spec[name] = true;
    else if (text !== stored[name]) spec[name] = text.trim();
  }

  // A command without a comment keeps the stored one.
  if (stored.comment) spec.comment ??= '';

  return { rule: { [kind]: spec }, lifetime: values.for ? values.for.trim() : undefined };
}

/** @param {Values} values */
function fields(values) {
  const hosts = hostChoices();
  const port = field(values, 'ports', 'Port or service', { example: 'https, 8080/tcp', choices: state.facts.services, required: true });
  const networks = field(values, 'from', 'From', { example: '10.0.0.0/24', ifEmpty: 'all clients' });
  const on = field(values, 'on', 'Arriving at the interface', { example: 'eth1', ifEmpty: values.kind === 'masquerade' ? '' : 'all interfaces' });
  const outOn = field(values, 'outOn', 'Leaving at the interface', { example: 'eth0', required: values.kind === 'masquerade' });
  const at = field(values, 'at', 'At the hosts', { example: 'role=gateway', ifEmpty: 'this host', choices: hosts });
  const pastDocker = checkbox(values, 'pastDocker', 'Pass Docker, with a rule in iptables');

  const from = field(values, 'from', 'From', { example: 'role=web', ifEmpty: 'all clients', choices: hosts });
  const to = field(values, 'to', 'To', { example: 'role=db', ifEmpty: 'this host', choices: hosts });

  let usual = [port, from, to];
  let rare = [
    menu(values, 'direction', 'Direction', DIRECTIONS),
    values.kind === 'deny' ? field(values, 'except', 'Except', { example: '10.0.0.7', choices: hosts }) : [],
    field(values, 'address', 'Only at the dialled address', { example: '192.0.2.200', ifEmpty: 'all addresses of the host' }),
    on,
    h('fieldset.form', h('legend', 'For forwarded connections'), outOn, at, values.kind === 'allow' ? pastDocker : []),
    values.kind === 'allow' ? field(values, 'limit', 'Limit for each address', { example: '6/30s' }) : checkbox(values, 'reject', 'Answer with an error'),
  ];
  if (values.kind === 'portForward') {
    usual = [port, field(values, 'to', 'Target', { example: '10.0.0.5:80', required: true }), at];
    const address = field(values, 'address', 'Only at the address', { example: '192.0.2.1', ifEmpty: 'all addresses of the host' });
    const exit = field(values, 'outOn', 'For the port any: leaving at the interface', { example: 'eth0', ifEmpty: 'the interface of the address' });
    rare = [address, networks, on, exit, checkbox(values, 'masquerade', 'Hide the clients behind the address of the host'), pastDocker];
  } else if (values.kind === 'masquerade') {
    usual = [on, outOn, at];
    const source = field(values, 'source', 'Leave with the address', { example: '192.0.2.1', ifEmpty: 'the address of the interface' });
    rare = [networks, source, field(values, 'except', 'Except to the networks', { example: '10.0.0.0/8' }), pastDocker];
  }

  const isOpen = RARE.some(name => values[name]) || (Boolean(values.from) && !['allow', 'deny'].includes(values.kind));
  return [
    menu(values, 'kind', 'Action', KINDS),
    usual,
    h('.halves', field(values, 'comment', 'Comment'), lifetimeField(values)),
    h('details', { open: isOpen }, h('summary', 'More options'), h('.form', rare)),
  ];
}
