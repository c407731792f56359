// The open trial and the history. Each change shows its difference, and what it or its undoing does.

/** @import {Revision, Traffic} from '../api.js' */
/** @import {Page} from '../app.js' */
/** @import {Content} from '../dom.js' */
/** @import {Impact} from '../impact.js' */

import { Refusal, orError, query, request, revisions } from '../api.js';
import { proposeButton } from '../commands.js';
import { address, button, code, h, search } from '../dom.js';
import { many, summary, time, who } from '../format.js';
import { obstacle, state } from '../frame.js';
import { plan, stoppedFlows } from '../impact.js';
import { stoppedWorking } from '../stopped.js';

/** @typedef {{kind: 'Equal' | 'Removed' | 'Added' | 'Omitted', text: string}} Line */
/**
 * @typedef {{differences: {object: string, lines: Line[], moreLines: number}[], moreObjects: number, commands: string[],
 *   needsManifest: boolean, impact: {objects: object[], delete: object[]}}} Change
 */
/** @typedef {{flows: Traffic}} TrialImpact */

const PAGE = 50;

/** With these statuses, the node refuses the same query until the rules change. */
const LASTING_REFUSALS = [400, 403, 404, 409, 413, 422];

/** @type {string[]} The tokens of the pages that the user has gone back. */
const older = [];

let searched = '';

/** @type {{key: string, impact: Promise<Impact | Error>} | undefined} It is asked of all hosts, so only once for each revision. */
let last;

/**
 * @param {string} [id] The number of a revision, or the name of the trial.
 * @returns {Promise<Page>}
 */
export async function changes(id) {
  const [history, { trial }] = [await revisions(PAGE, older.at(-1), searched), state];
  const current = id && (/^\d+$/.test(id) || id === trial?.name) ? id : (trial?.name ?? history.items[0]?.metadata.name);
  /** @type {(name: string, title: Content, tag: Content, author: string, when: string) => Content} */
  const item = (name, title, tag, author, when) =>
    h(
      'a',
      { href: address(['changes', name]), 'aria-current': name === current && 'page' },
      h('span.r', h('span', [title]), [tag]),
      h('span.r.dim', h('span', `${label(name)}, ${author}`), h('span.nw', when)),
    );
  const next = history.metadata.continue;
  const picker = h(
    'nav.pick',
    { 'aria-label': 'Changes' },
    !id && h('h1.hide', { tabindex: -1 }, 'Changes'),
    h('', trial && [h('h2', 'Not final'), item(trial.name, h('span.clamp', trial.reason || 'A change on trial'), h('span', h('span.tag.t-trial', 'on trial')), trial.author, '')]),
    h('h2', 'History, newest first'),
    search('Command, author or reason', searched, text => ((searched = text), (older.length = 0), state.refresh())),
    history.items.length === 0 && h('p.dim', 'No change fits.'),
    history.items.map(revision =>
      item(revision.metadata.name, [code(summary(revision)), h('span.clamp', revision.spec.reason)], null, who(revision.spec), time(new Date(revision.spec.time))),
    ),
    (next || older.length > 0) &&
      h(
        '.pages',
        button('Newer', () => (older.pop(), state.refresh()), older.length === 0),
        button('Older', () => (older.push(next ?? ''), state.refresh()), !next),
      ),
  );
  const detail = h(id ? 'section' : 'section.only-wide', h('a.back', { href: '#changes' }, '← Changes'), current && (await describe(current, id ? 'h1.big' : 'h2.big')));
  const command = trial && current === trial.name ? 'trial status' : 'history';
  return { content: h(id ? '.pair.wide.has-detail' : '.pair.wide', picker, detail), command };
}

/** @param {string} id */
const label = id => (/^\d+$/.test(id) ? `change ${id}` : id);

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
  if (isPolicy && last?.key !== key) last = { key, impact: orError(query('impacts?plan=true', change.impact)) };
  /** @type {Promise<TrialImpact | Error> | undefined} */
  const ofTrial = trial && orError(query('impacts', { trial: id }));
  const [impact, stopped] = await Promise.all([isPolicy && last?.impact, ofTrial]);

  // The next update of the view repeats a query whose failure can pass.
  const isRefused = impact instanceof Refusal && LASTING_REFUSALS.includes(impact.status);
  if (impact instanceof Error && !isRefused) last = undefined;

  const origin = revision ? `${who(revision.spec)}, ${time(new Date(revision.spec.time))}` : trial?.author;
  const commands = revision?.spec.commands ?? change.commands;
  const [reason, title] = revision ? [revision.spec.reason, code(summary(revision))] : [trial?.reason, commands.length === 1 ? code(commands[0]) : 'A change on trial'];
  const differences = h('ul.diff', change.differences.map(difference), change.moreObjects > 0 && line('.head', '', `and ${many(change.moreObjects, 'more object')}`));
  // Only the objects show what a manifest has changed.
  const hasManifest = commands.length === 0 || change.needsManifest;
  return [
    h(heading, { tabindex: -1 }, title),
    h('p.dim', `${label(id)}, ${origin}`),
    reason && h('p.lead', reason),
    commands.length > 1 &&
      h(
        'ul.diff',
        commands.map(command => line('', h('span.dim', { 'aria-hidden': 'true' }, '$'), command)),
      ),
    impact && [
      h('h2.effects', trial ? 'What it does' : 'What undoing it would do'),
      impact instanceof Error ? h('p.dim.remedy', impact.message) : plan(impact),
      trial && stoppedWorking(id),
      stopped && !(stopped instanceof Error) && stoppedFlows(stopped.flows),
    ],
    hasManifest ? differences : h('details.objects', h('summary', 'Details in YAML'), differences),
    revision &&
      h(
        '.acts',
        isPolicy && proposeButton(`Undo ${label(id)}…`, { title: `Undo ${label(id)}`, command: { words: ['undo', id] } }),
        proposeButton(`Return to ${label(id)}…`, { title: `Return to the rules after ${label(id)}`, command: { words: ['rollback', id] } }),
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
  const changed = (/** @type {Line} */ { kind, text }) => {
    if (kind === 'Removed') return line('.minus', sign('−', 'removed'), text);
    return kind === 'Added' ? line('.plus', sign('+', 'added'), text) : line('', '', text);
  };
  return [line('.head', '', object), lines.map(changed), moreLines > 0 && line('', '', `and ${many(moreLines, 'more line')}`)];
}
