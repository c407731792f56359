// The open trial and the history. Each change shows its difference, and what it or its undoing does.

/** @import {Revision} from '../api.js' */
/** @import {Page} from '../app.js' */
/** @import {Content, Icon} from '../dom.js' */

import { orError, query, request, revisions, traffic } from '../api.js';
import { address, button, code, h, icon, link } from '../dom.js';
import { isBroken } from '../flows.js';
import { many, some, summary, time } from '../format.js';
import { actionButton, obstacle, state } from '../frame.js';

/** @typedef {{differences: {object: string, lines: string[], moreLines: number}[], moreObjects: number, impact: {objects: object[], delete: object[]}}} Change */
/** @typedef {{verdict: string, direction: string, endpoints: string[], protocols: string[], ports: string[], from: string[], to: string[]}} VerdictChange */
/**
 * @typedef {{rules: {endpoints: string[], verdicts: VerdictChange[]}, tests: {test: string, case: number}[] | null,
 *   connections: {unknown: {node: string}[], nodes: {count: number, examples: {from: string, to: string, yours: boolean}[]}[]}}} Impact
 */

const PAGE = 50;
const LISTED_MAX = 20;

/** @type {string[]} The tokens of the pages that the user has gone back. */
const older = [];

/** @type {{key: string, impact: Promise<Impact | Error>} | undefined} It is asked of all hosts, so only once for each revision. */
let last;

/**
 * @param {string} [id] The number of a revision, or the name of the trial.
 * @returns {Promise<Page>}
 */
export async function changes(id) {
  const [history, { trial }] = [await revisions(PAGE, older.at(-1)), state];
  const current = id && (/^\d+$/.test(id) || id === trial?.name) ? id : (trial?.name ?? history.items[0]?.metadata.name);
  /** @type {(name: string, title: string, tag: Content, author: string, when: string) => Content} */
  const item = (name, title, tag, author, when) =>
    h(
      'a',
      { href: address(['changes', name]), 'aria-current': name === current && 'page' },
      h('span.r', h('span', title || h('span.dim', 'no reason given')), [tag]),
      h('span.r.dim', h('span', code(label(name)), ` ${author}`), h('span.nw', when)),
    );
  const next = history.metadata.continue;
  const picker = h(
    'nav.pick',
    { 'aria-label': 'Changes' },
    !id && h('h1.hide', { tabindex: -1 }, 'Changes'),
    trial && [h('h2', 'Not final'), item(trial.name, trial.reason, h('span', h('span.tag.t-trial', 'on trial')), trial.author, '')],
    h('h2', 'History, newest first'),
    history.items.map(revision => item(revision.metadata.name, summary(revision), null, revision.spec.author, time(new Date(revision.spec.time)))),
    (next || older.length > 0) &&
      h('.pages', button('Newer', () => (older.pop(), state.refresh()), older.length === 0), button('Older', () => (older.push(next ?? ''), state.refresh()), !next)),
  );
  const detail = h(id ? 'section' : 'section.only-wide', h('a.back', { href: '#changes' }, '← Changes'), current && (await describe(current, id ? 'h1.big' : 'h2.big')));
  const command = current === trial?.name ? 'trial status' : `diff --from ${Number(current) - 1} --to ${current}`;
  return { content: h(id ? '.pair.wide.has-detail' : '.pair.wide', picker, detail), command };
}

/** @param {string} id */
const label = id => (/^\d+$/.test(id) ? `r${id}` : id);

/**
 * @param {string} id
 * @param {string} heading
 * @returns {Promise<Content>}
 */
async function describe(id, heading) {
  const trial = state.trial?.name === id ? state.trial : undefined;
  /** @type {[Change, Revision | undefined]} */
  const [change, revision] = await Promise.all([request(`/changes/${id}`), trial ? undefined : request(`/apis/appliance/v1/revisions/${id}`)]);
  const [isPolicy, key] = [change.impact.objects.length + change.impact.delete.length > 0, `${id} ${state.cluster.revision} ${state.cluster.quorum}`];
  if (isPolicy && last?.key !== key) last = { key, impact: orError(query('impacts', change.impact)) };
  const [impact, denied] = await Promise.all([isPolicy && last?.impact, trial && traffic([], { verdicts: ['Deny'], limit: 100 })]);
  const broken = denied && !(denied instanceof Error) ? denied.flows.filter(isBroken).length : undefined;
  const origin = revision ? `${revision.spec.author}, ${time(new Date(revision.spec.time))}` : trial?.author;
  return [
    h(heading, { tabindex: -1 }, (revision ? summary(revision) : trial?.reason) || 'A change on trial'),
    h('p.dim', code(label(id)), `, ${origin}`),
    h('ul.diff', change.differences.map(difference), change.moreObjects > 0 && line('.head', '', `and ${many(change.moreObjects, 'more object')}`)),
    impact && [h('h2', trial ? 'What it does' : 'What undoing it would do'), impact instanceof Error ? h('p.dim.remedy', impact.message) : effects(impact, broken)],
    revision &&
      h(
        '.acts',
        isPolicy && actionButton(`Undo ${label(id)} on trial`, 'undo', { name: id }),
        actionButton(`Restore all policy of ${label(id)} on trial`, 'restore', { name: id }),
        h('span.dim', obstacle()),
      ),
  ];
}

/**
 * @param {string} classes
 * @param {Content} sign
 * @param {string} text
 */
const line = (classes, sign, text) => h(`li${classes}`, h('span', [sign]), h('span', text));

/** @param {Change['differences'][number]} difference */
function difference({ object, lines, moreLines }) {
  const sign = (/** @type {string} */ symbol, /** @type {string} */ word) => [h('span', { 'aria-hidden': 'true' }, symbol), h('span.hide', word)];
  const changed = (/** @type {string} */ text) => {
    if (text.startsWith('-')) return line('.minus', sign('−', 'removed'), text.slice(1));
    return text.startsWith('+') ? line('.plus', sign('+', 'added'), text.slice(1)) : line('', '', text.startsWith('@') ? '…' : text.slice(1));
  };
  return [line('.head', '', object), lines.map(changed), moreLines > 0 && line('', '', `and ${many(moreLines, 'more line')}`)];
}

/**
 * @param {Impact} impact
 * @param {number} [broken] The flows that have worked, and are denied now.
 */
function effects({ rules, connections, tests }, broken) {
  /** @type {(name: Icon, title: string, ...text: Content[]) => Content} */
  const effect = (name, title, ...text) => [h('dt', icon(name), title), h('dd', text)];
  const list = (/** @type {Content[]} */ items) => h('ul', items.slice(0, LISTED_MAX).map(item => h('li', [item])));
  const examples = connections.nodes.flatMap(node => node.examples);
  const count = connections.nodes.reduce((sum, node) => sum + node.count, 0);
  const yours = examples.some(example => example.yours) ? h('b.t-deny', 'Your own login is among them.') : 'Your own is not affected.';
  const unknown = connections.unknown.length > 0 && ` No answer from ${some(connections.unknown.map(({ node }) => node))}.`;
  const verdictText = (/** @type {VerdictChange} */ { verdict, direction, protocols, ports, from, to }) =>
    [verdict, direction.toLowerCase(), some(protocols), some(ports), from.length > 0 && `from ${some(from)}`, to.length > 0 && `to ${some(to)}`].filter(Boolean).join(' ');
  return h(
    'dl.effect',
    rules.verdicts.length === 0
      ? effect('ok', 'Verdicts', 'None changes.')
      : effect(rules.verdicts[0].verdict === 'Deny' ? 'warn' : 'ok', 'Verdicts', `At ${some(rules.endpoints)}:`, list(rules.verdicts.map(change => code(verdictText(change))))),
    count === 0
      ? effect(unknown ? 'none' : 'ok', 'Open connections', 'None is affected.', unknown)
      : effect('warn', 'Open connections', `${count} could not be opened again, and last until one end closes. `, yours, unknown, list(examples.map(({ from, to }) => code(`${from} → ${to}`)))),
    broken !== undefined &&
      (broken === 0 ? effect('ok', 'Traffic', 'No flow that has worked is denied.') : effect('warn', 'Traffic', `${many(broken, 'flow')} worked before, and not now. `, link(['traffic'], 'Show'))),
    tests?.length ? effect('deny', 'Policy tests', list(tests.map(failed => [code(failed.test), ` case ${failed.case} fails`]))) : effect(tests ? 'ok' : 'none', 'Policy tests', tests ? 'None breaks.' : 'Not known.'),
  );
}
