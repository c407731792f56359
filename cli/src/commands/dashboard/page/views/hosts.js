// The table of hosts, and the forms that protect, label and add one.

/** @import {Page} from '../app.js' */
/** @import {Values} from '../forms.js' */
/** @import {Host} from '../frame.js' */
/** @import {ShownPorts} from '../ports.js' */
/** @import {Exposures} from '../rules.js' */

import { WITH_ACCESS, act, orError, query } from '../api.js';
import { problem, proposeButton } from '../commands.js';
import { button, code, h, icon, link, pages, row, search, table } from '../dom.js';
import { ago, many } from '../format.js';
import { checkbox, field, labelChoices, listFlags, showForm, switchFlag, valuesOf } from '../forms.js';
import { hosts, showDialog, state, writingButton } from '../frame.js';
import { describe } from './host.js';

const PAGE = 50;
const PORTS_MS = 10000;

/** @param {Host} host */
const addressOf = ({ api }) => api[0]?.replace(/:\d+$/, '').replace(/[[\]]/g, '') ?? '';

/** @param {Host} host */
const labelsOf = ({ name }) => [...(state.labels.get(name) ?? [])].map(label => label.join('='));

/** @param {Host} host */
const silenceOf = ({ lastContactMs, reportedMs }) => lastContactMs ?? reportedMs;

/** @type {Record<string, (host: Host) => string>} The text by which each column sorts. Only the hosts of one page are asked for their ports. */
const SORTED_BY = {
  Host: host => host.name,
  State: host => (host.icon === 'ok' ? '1' : `0 ${host.text}`),
  Address: addressOf,
  Labels: host => labelsOf(host).join(),
  Version: host => host.version ?? '',
  'Last contact': host => String(Math.round((silenceOf(host) ?? 0) / 5000)),
};

const list = { text: '', offset: 0, column: 'State', isReversed: false };

/** The open ports of the hosts that were asked last. */
const ports = { key: '', time: 0, byHost: /** @type {Map<string, ShownPorts | undefined>} */ (new Map()) };

/** @param {Partial<typeof list>} values */
const change = values => (Object.assign(list, { offset: 0 }, values), state.refresh());

/**
 * @param {string} [name]
 * @returns {Promise<Page>}
 */
export async function hostsView(name) {
  const all = hosts();
  const host = all.find(known => known.name === name);
  if (host) {
    const title = h('.title', h('h1', { tabindex: -1 }, code(host.name)), h('.acts', buttons(host)));
    return { content: [h('p.up', link(['hosts'], '← Hosts')), title, await describe(host)], command: `status ${host.name}` };
  }

  const found = sorted(all.filter(fits));
  const shown = found.slice(list.offset, list.offset + PAGE);
  askForPorts(shown);
  const content = [
    h('.title', h('h1', { tabindex: -1 }, 'Hosts'), writingButton('Add a host…', addHost)),
    h(
      '.tools',
      search('Name, address, label or state', list.text, text => change({ text })),
      h('span.dim', `${found.length} of ${many(all.length, 'host')}`),
    ),
    h('.sheet', hostTable(shown)),
    pages(list.offset, PAGE, found.length, offset => change({ offset })),
  ];
  return { content, command: 'status --all' };
}

/** @param {Host} host */
function fits(host) {
  const text = [host.name, host.text, addressOf(host), host.version, ...labelsOf(host)].join(' ').toLowerCase();

  return list.text
    .toLowerCase()
    .split(/\s+/)
    .every(word => text.includes(word));
}

/** @param {Host[]} found */
function sorted(found) {
  const { compare } = new Intl.Collator('en', { numeric: true });
  const keyed = found.map(host => ({ host, key: SORTED_BY[list.column](host) }));
  keyed.sort((one, other) => (list.isReversed ? -1 : 1) * compare(one.key, other.key) || compare(one.host.name, other.host.name));

  return keyed.map(({ host }) => host);
}

/**
 * The table does not wait for the hosts, because one that has just stopped would delay it.
 * @param {Host[]} shown
 */
async function askForPorts(shown) {
  const names = shown.filter(host => host.reachable).map(host => host.name);
  const key = `${state.cluster.revision} ${shown.map(host => `${host.name} ${host.text}`)}`;
  if (names.length === 0 || (ports.key === key && performance.now() - ports.time < PORTS_MS)) return;
  Object.assign(ports, { key, time: performance.now() });

  /** @type {Exposures | Error} */
  const answer = await orError(query(WITH_ACCESS, { hosts: names }));
  if (ports.key !== key) return;

  ports.byHost = new Map(answer instanceof Error ? [] : answer.hosts.map(host => [host.name, host.shown]));
  state.refresh();
}

/** @param {Host[]} shown */
function hostTable(shown) {
  const rows = shown.map(host => {
    const silence = silenceOf(host);
    const open = host.reachable && ports.byHost.get(host.name);
    return row(
      link(['hosts', host.name], code(host.name)),
      h('.ico', icon(host.icon), h('span', host.text, host.restricted && h('span.dim', '; restricted'))),
      code(addressOf(host)),
      labelsOf(host).map(label => [code(label), ' ']),
      h('td', { 'data-heading': 'Open to anyone' }, open ? code(open.toAnyone || '-') : h('span.dim', 'not known')),
      h('td', { 'data-heading': 'Open to some' }, open && code(open.toSome || '-')),
      h('td.only-wide', host.version ?? ''),
      h('td.nw.only-wide', typeof silence === 'number' ? ago(silence / 1000) : 'none'),
      h('.do', buttons(host)),
    );
  });
  const element = table('.cards.fleet', 'Hosts', ['Host', 'State', 'Address', 'Labels', 'Open to anyone', 'Open to some', 'Version', 'Last contact', ''], rows);

  for (const heading of element.querySelectorAll('th')) {
    const column = heading.textContent ?? '';
    if (!Object.hasOwn(SORTED_BY, column)) continue;

    heading.replaceChildren(button(column, () => change({ column, isReversed: column === list.column && !list.isReversed })));
    if (column === list.column) heading.setAttribute('aria-sort', list.isReversed ? 'descending' : 'ascending');
  }
  return element;
}

/** @param {Host} host */
function buttons(host) {
  const isOpen = ['Open', 'Observed'].includes(host.hostState?.protection ?? '');

  return [isOpen && writingButton('Protect…', () => protect(host), host.name), writingButton('Labels…', () => label(host), `of ${host.name}`)];
}

/** @param {Host} host */
const protect = ({ name }) =>
  showForm({
    title: `Protect ${name}`,
    fields: values => [
      h('p', 'This closes all ports except those of SSH and the cluster.'),
      field(values, 'allow', 'Ports that stay open for everybody', { example: 'https, 8080/tcp', choices: state.facts.services }),
      field(values, 'label', 'Labels', { example: 'role=web', choices: labelChoices() }),
      field(values, 'ssh-from', 'SSH only from', { example: '10.0.0.0/24', ifEmpty: 'the clients of SSH stay as they are' }),
      checkbox(values, 'observe', 'Close nothing yet, and only record what would be denied'),
    ],
    command: values => ({ words: ['protect', name, ...['allow', 'label', 'ssh-from'].flatMap(flag => listFlags(values, flag)), ...switchFlag(values, 'observe')] }),
  });

/**
 * `undo` does not restore the labels of a host that is not protected, so each change of a label brings its own opposite.
 * @param {Host} host
 */
function label({ name }) {
  const title = `Labels of ${name}`;
  const present = state.labels.get(name) ?? new Map();
  const restore = (/** @type {string} */ key) => (present.has(key) ? ['label', name, `${key}=${present.get(key)}`] : ['label', name, key, '--remove']);
  const item = (/** @type {[string, string]} */ [key, value]) =>
    h('li.title', code(`${key}=${value}`), proposeButton('Remove…', { title, command: { words: ['label', name, key, '--remove'] }, undo: restore(key) }, `${key}=${value}`));

  showForm({
    title,
    fields: values => [
      present.size > 0 && h('ul.form', [...present].map(item)),
      field(values, 'label', 'Add or change one label', { example: 'role=web', choices: labelChoices(), required: true }),
    ],
    command: ({ label = '' }) => ({ words: ['label', '--', name, label.trim()].filter(Boolean) }),
    undo: ({ label }) => restore(label.trim().split('=')[0]),
  });
}

/** @param {Values} values */
const tokenFlags = values => [...listFlags(values, 'label'), ...switchFlag(values, 'restricted')];

function addHost() {
  const title = 'Add a host';
  const fields = [
    h('p', 'Install appliance on the new host first. The command for it works once, within an hour.'),
    field({}, 'label', 'Labels, with which the host is protected when it joins', { example: 'role=web', choices: labelChoices() }),
    checkbox({}, 'restricted', 'Restricted: root on this host cannot change the cluster'),
  ];
  const form = /** @type {HTMLFormElement} */ (h('form.form', { id: 'form' }, fields));

  form.onsubmit = async event => {
    event.preventDefault();
    const { error, joinCommand } = await act('token', { words: tokenFlags(valuesOf(form)) });
    showDialog(title, error ? problem(error) : [h('p', 'On the new host, run this as root within an hour:'), h('pre', joinCommand)]);
  };
  showDialog(title, form, h('button', { type: 'submit', form: 'form' }, 'Get the command'));
}
