// What all views share: the state of the cluster, the notices with the trial and the last change, the bottom line, and the dialog.

/** @import {Change, Cluster, Endpoint, Member, Node} from './api.js' */
/** @import {Content, Icon} from './dom.js' */

import { act, query, request } from './api.js';
import { button, byId, code, h, icon, link, update } from './dom.js';
import { ago, duration, many, time, who } from './format.js';
import { followStopped, stoppedWorking } from './stopped.js';
import { message, summary } from './text.js';
import { followPlan, planLines } from './trial_plan.js';

/** @typedef {Member & {icon: Icon, text: string}} Host */
/** @typedef {Pick<Change, 'objects' | 'hosts' | 'namedCauses'> & {entry: Pick<Change['entry'], 'lines' | 'lineCount'>}} TriedChange */
/** @typedef {{name: string, author: string, reason: string, seconds: number, ends: number, change: TriedChange}} Trial */
/** @typedef {{confirmsTrials: boolean, earlierTrial: string | null, services: string[]}} Facts What `appliance dashboard` knows about itself. */
/** @typedef {{userInfo: {username: string, groups: string[]}}} Identity */
/** @typedef {{trial?: {name: string, secondsLeft: number}}} OpenTrial */
/** @typedef {{metadata: {resourceVersion: string}, status: {startedBy: string}}} StoredTrial */
/** @typedef {{spec: {person?: string, reason?: string}}} Revision */

/** After this time without a response, the page is marked as old. */
const SILENCE_MS = 5000;
const TOAST_MS = 6000;
/** The seconds of a trial that a screen reader announces. */
const ANNOUNCED = [60, 10];
/** The notice of a trial stays above each view, so it lists only these numbers of connections and of commands. */
const STOPPED_MAX = 2;
const COMMANDS_MAX = 3;

/** The notice of a trial must appear even if its commands cannot be read. */
const UNKNOWN_CHANGE = { entry: { lines: [[{ text: 'a change whose commands are not known' }]], lineCount: 1 }, objects: [], hosts: [], namedCauses: [] };

/** @type {Record<string, {icon: Icon, text: string}>} */
const PROTECTION = {
  Protected: { icon: 'ok', text: 'protected' },
  Partial: { icon: 'warn', text: 'not fully protected' },
  OnTrial: { icon: 'trial', text: 'protected only on trial' },
  Observed: { icon: 'staged', text: 'only observed' },
  Disarmed: { icon: 'deny', text: 'disarmed' },
  Open: { icon: 'warn', text: 'not protected' },
  Unknown: { icon: 'none', text: 'in an unknown state' },
};

export const state = {
  /** @type {Cluster} */
  cluster: { quorum: true, node: '', members: [], alarms: [] },
  /** @type {Map<string, Member>} By name. */
  members: new Map(),
  /** @type {Map<string, Endpoint[]>} By host. */
  endpoints: new Map(),
  /** @type {Map<string, Map<string, string>>} The labels that users have given to each host. */
  labels: new Map(),
  /** @type {Trial | undefined} */
  trial: undefined,
  /** @type {{command: string, notInForce: string[], undo: () => unknown} | undefined} The last change of this page that has needed no trial. */
  saved: undefined,
  /** @type {Facts} */
  facts: { confirmsTrials: false, earlierTrial: null, services: [] },
  user: { name: '', role: '' },
  /** The time of the last response, and the last error since. */
  answered: new Date(),
  error: '',
  /** Draws the view again. */
  refresh: () => {},
};

/** Reads the cluster. What depends on its revision is read only after a change. */
export async function readState() {
  try {
    /** @type {Cluster} */
    const cluster = await request('/cluster/status');
    if (!state.user.name) [state.user, state.facts] = await Promise.all([readUser(), request('/facts')]);
    const isChanged = cluster.revision !== state.cluster.revision || state.cluster.members.length === 0;
    if (isChanged) await Promise.all([readEndpoints(), readTrial()]);
    // A slow host must not delay the rest of the page.
    if (state.trial) void followStopped(state.trial.name, cluster.members.length);
    if (state.trial && cluster.quorum) void followPlan(state.trial.name, cluster.revision);
    // The state of a host also changes without a revision, for example when it is disarmed.
    const hasOtherStates = hostStates(cluster) !== hostStates(state.cluster);
    Object.assign(state, { cluster, members: new Map(cluster.members.map(member => [member.name, member])), answered: new Date(), error: '' });
    return isChanged || hasOtherStates;
  } catch (error) {
    state.error = /** @type {Error} */ (error).message;
    return false;
  }
}

/** @param {Cluster} cluster */
const hostStates = cluster => JSON.stringify([cluster.quorum, cluster.members.map(({ hostState, reachable, enforcedRevision }) => [hostState, reachable, enforcedRevision])]);

async function readUser() {
  /** @type {{status: Identity}} */
  const { status } = await request('/apis/authentication.k8s.io/v1/selfsubjectreviews', {});
  const role = status.userInfo.groups.find(group => group.startsWith('appliance:')) ?? '';
  return { name: status.userInfo.username, role: role.replace('appliance:', '') };
}

async function readEndpoints() {
  /** @type {[{items: Endpoint[]}, {items: Node[]}]} */
  const [{ items }, nodes] = await Promise.all([
    request('/apis/projectcalico.org/v3/hostendpoints?resourceVersion=0'),
    request('/apis/projectcalico.org/v3/nodes?resourceVersion=0'),
  ]);
  state.endpoints = new Map();
  items.forEach(endpoint => state.endpoints.set(endpoint.spec.node, [...(state.endpoints.get(endpoint.spec.node) ?? []), endpoint]));

  // Rules select a host by the labels of its endpoints, and it gets those of its Node when it is protected.
  state.labels = new Map(nodes.items.map(({ metadata }) => [metadata.name, ownLabels([metadata])]));
  state.endpoints.forEach((endpoints, host) => state.labels.set(host, ownLabels(endpoints.map(endpoint => endpoint.metadata))));
}

async function readTrial() {
  /** @type {OpenTrial} */
  const { trial } = await query('exposures', {});
  if (!trial) return void (state.trial = undefined);
  // The node sends the time that is left, because the clocks differ.
  const ends = performance.now() + trial.secondsLeft * 1000;
  if (trial.name === state.trial?.name) return void (state.trial.ends = ends);
  /** @type {StoredTrial} */
  const { metadata, status } = await request(`/apis/appliance/v1/trials/${trial.name}?resourceVersion=0`);
  /** @type {Revision | undefined} */
  const start = await request(`/apis/appliance/v1/revisions/${metadata.resourceVersion}?resourceVersion=0`).catch(() => undefined);
  /** @type {TriedChange} */
  const change = await request(`/changes/${trial.name}`).catch(() => UNKNOWN_CHANGE);

  const author = who({ author: status.startedBy, person: start?.spec.person });
  state.trial = { name: trial.name, author, reason: start?.spec.reason ?? '', seconds: trial.secondsLeft, ends, change };
}

/**
 * The icon and the words for the state that a host has reported.
 * @param {Member} member
 * @returns {{icon: Icon, text: string}}
 */
function health({ reachable, hostState, reportedMs, lastContactMs }) {
  const silence = lastContactMs ?? reportedMs;
  if (!reachable && silence) return { icon: 'none', text: `silent for ${duration(silence / 1000)}` };
  if (!reachable || !hostState) return PROTECTION.Unknown;
  const shown = PROTECTION[hostState.protection] ?? PROTECTION.Unknown;
  const text = hostState.trial && hostState.protection !== 'OnTrial' ? `${shown.text}, with a change on trial` : shown.text;
  if (!hostState.policyMayBeOld) return { ...shown, text };
  return { icon: shown.icon === 'ok' ? 'warn' : shown.icon, text: `${text}, and its rules may be old` };
}

/**
 * A node reports only changes, so the age of its last report says nothing about a host that is in contact.
 * @param {Member} member
 */
export const secondsOfSilence = ({ reachable, lastContactMs, reportedMs }) => (reachable ? 0 : (lastContactMs ?? reportedMs ?? Infinity) / 1000);

/** @param {Member} member */
export const contactText = member => (secondsOfSilence(member) === Infinity ? 'not known' : ago(secondsOfSilence(member)));

/**
 * Whether a host has the current rules. Its revision is no measure of that, because tokens and joins have revisions too.
 * @param {Member} member
 */
export function rulesText({ reachable, enforcedRevision, hostState }) {
  const { policyRevision } = state.cluster;
  if (!reachable || !enforcedRevision || policyRevision === undefined) return 'not known';
  if (hostState?.policyMayBeOld) return 'may be old';

  return enforcedRevision >= policyRevision ? 'up to date' : 'behind';
}

/** The member that answers the page. */
const ownMember = () => state.cluster.members.find(member => member.id === state.cluster.node);

/** A member that does not vote learns the state of the others only from the leader. */
const isUninformed = () => !state.cluster.quorum && ownMember()?.role === 'replica';

/** Why the page has no present facts about a host that is not reachable. It continues a sentence that begins with that host. */
export const silenceReason = () => (isUninformed() ? `cannot be asked without a leader` : 'does not answer');

/** @param {Member} member */
export function roleText({ restricted, leader, role }) {
  if (restricted) return 'restricted';
  if (leader) return 'leads';
  return role === 'voter' ? 'votes' : 'follows';
}

/**
 * The labels that users have chosen.
 * @param {{labels?: Record<string, string>}[]} endpoints
 */
export const ownLabels = endpoints => new Map(endpoints.flatMap(({ labels = {} }) => Object.entries(labels)).filter(([key]) => !key.startsWith('appliance/')));

/** The members, those with problems first. */
export function hosts() {
  const all = state.cluster.members.map(member => ({ ...member, ...health(member) }));
  return all.sort((one, other) => Number(one.icon === 'ok') - Number(other.icon === 'ok') || one.name.localeCompare(other.name));
}

export function voters(members = state.cluster.members) {
  const all = members.filter(member => member.role === 'voter');
  const answering = all.filter(member => member.reachable).length;
  const needed = Math.floor(all.length / 2) + 1;

  if (all.length === 0 || isUninformed()) return { short: 'not known', long: 'This host has no contact with a leader, so the state of the others is not known', spare: 0 };
  return { short: `${answering} of ${all.length}`, long: `${answering} of ${many(all.length, 'voting host')} in contact, ${needed} needed`, spare: answering - needed };
}

const isOld = () => Date.now() - state.answered.getTime() > SILENCE_MS;

/** Why the page offers no change, or nothing. The node decides anyway. */
export function obstacle() {
  if (isOld()) return 'The node does not answer.';
  if (!state.cluster.quorum) return 'Too few hosts answer for a change.';
  if (['admin', 'operator'].includes(state.user.role)) return '';

  return ownMember()?.restricted ? 'This host is restricted, so it cannot change rules.' : `Your role, ${state.user.role}, cannot change rules.`;
}

/** Only this role can add and remove hosts, and change their SSH clients and the labels of their Nodes. */
export const isAdmin = () => state.user.role === 'admin';

let toastTimer = 0;

/** @param {string} text */
export function say(text) {
  byId('toast').textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (byId('toast').textContent = ''), TOAST_MS);
}

const dialog = () => /** @type {HTMLDialogElement} */ (byId('dialog'));

export const closeDialog = () => dialog().close();

/**
 * Opens the dialog, or gives it new content. The focus goes to its first field, or else to its title.
 * @param {string} title
 * @param {Content} text
 * @param {Content} [choices] The buttons beside the one that closes it.
 * @returns {() => boolean} Whether the dialog still shows this content.
 */
export function showDialog(title, text, choices) {
  const heading = h('h2', { id: 'dialog-title', tabindex: -1 }, title);
  const hasChoice = [choices].flat().some(Boolean);
  dialog().replaceChildren(heading, h('', [text]), h('.acts', button(hasChoice ? 'Cancel' : 'Close', closeDialog), [choices]));
  if (!dialog().open) dialog().showModal();

  /** @type {HTMLElement} */ (dialog().querySelector('input, select') ?? heading).focus();
  return () => dialog().open && heading.isConnected;
}

/**
 * A button that leads to a change, and is hidden while there is an obstacle.
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {string} [description] For screen readers.
 */
export function writingButton(label, onclick, description) {
  const element = button(label, onclick);
  element.classList.add('writes');
  if (description) element.setAttribute('aria-label', `${label} ${description}`);
  return element;
}

/**
 * Decides about a trial, or starts one for a staged policy.
 * @param {string} action
 * @param {{name: string, namespace?: string | null}} target
 */
export async function runAction(action, target) {
  closeDialog();
  const { trial, error, notInForce } = await act(action, target);
  if (error) showDialog(`Problem with ${action === 'enforce' ? target.name : 'the trial'}`, [h('p', message(error)), action === 'keep' && confirmation(target.name)]);
  else if (action === 'enforce') say(trial ? 'The change is on trial' : 'Nothing has changed');
  else say(`The change is ${action === 'keep' ? 'kept' : 'reverted'}`);
  if (!error) showNotInForce(notInForce);

  await readState();
  state.refresh();
}

/** @param {string[]} sentences They name the hosts that lack a change. */
export function showNotInForce(sentences = []) {
  if (sentences.length > 0)
    showDialog(
      'Not in force on all hosts',
      sentences.map(sentence => h('p.callout', message(sentence))),
    );
}

/**
 * A page behind an SSH tunnel is older than each trial that it starts, so it cannot prove that a login still works.
 * @param {string} name Empty for a trial that has not begun.
 */
export const confirmation = name =>
  h(
    'p.remedy',
    'This page cannot keep the change, because only a new login proves that you are not locked out. Log in over SSH in a second terminal, and run:',
    code(`sudo appliance trial confirm ${name}`.trim()),
  );

/** @returns {Content} */
function fault() {
  const node = ownMember()?.name ?? 'The node';
  const note = (/** @type {string} */ text) => h('section.note', { 'aria-label': 'Notice', role: 'alert' }, icon('deny'), h('p', message(text)));
  if (isOld() && !state.user.name) return note(`The node does not answer. ${state.error}`);
  if (isOld()) return note(`${node} does not answer. What you see is from ${time(state.answered)}. ${state.error}`);
  if (!state.cluster.quorum) {
    return note(`Too few hosts answer: ${voters().long}. Each host keeps its rules, and ends a trial by itself. You see the copy of ${node}; changes are refused.`);
  }
  return obstacle() && state.user.name ? h('section.note.calm', { 'aria-label': 'Notice' }, icon('none'), h('p', obstacle())) : h('span');
}

/**
 * @param {Trial} trial
 * @param {number} left
 */
function trialNotice(trial, left) {
  const { name, author, reason, change } = trial;
  const canKeep = state.facts.confirmsTrials || state.facts.earlierTrial === name;
  const clock = h('span.clock', { role: 'timer' }, `${Math.floor(left / 60)}:${String(left % 60).padStart(2, '0')}`);
  return h(
    'section.note.trial',
    { 'aria-label': 'Change on trial' },
    icon('trial'),
    h(
      'p',
      h('span.clamp.tried', h('b', 'On trial: '), summary(change.entry, COMMANDS_MAX)),
      h('span.dim', `By ${author}${reason && `: ${reason}`}. `),
      'It reverts by itself in ',
      clock,
      '.',
    ),
    h(
      '.acts',
      link(['changes', name], 'Review'),
      writingButton('Revert now', () => runAction('revert', { name })),
      canKeep && writingButton('Keep…', () => askToKeep(name)),
    ),
    planLines(name),
    stoppedWorking(trial, STOPPED_MAX),
    !canKeep && !obstacle() && h('p.whole', 'To keep it, log in over SSH in a second terminal, and run ', code(`sudo appliance trial confirm ${name}`)),
  );
}

/** @param {string} name */
function askToKeep(name) {
  const text = h('p', 'The change is then stored, and does not end by itself.');
  showDialog(
    'Keep the change?',
    [state.trial && h('p', summary(state.trial.change.entry, COMMANDS_MAX)), planLines(name), state.trial && stoppedWorking(state.trial), text],
    button('Keep', () => runAction('keep', { name })),
  );
}

/** The tick means that all hosts that the change concerns enforce it. */
function savedNotice() {
  if (!state.saved) return undefined;

  const { command, notInForce, undo } = state.saved;
  const isInForce = notInForce.length === 0;
  const dismiss = button('Dismiss', () => ((state.saved = undefined), drawFrame()));
  return h(
    isInForce ? 'section.note.saved' : 'section.note.pending',
    { 'aria-label': 'Last change' },
    icon(isInForce ? 'ok' : 'warn'),
    h('p', isInForce ? 'Saved: ' : 'Saved, but not in force on all hosts: ', code(command)),
    h('.acts', writingButton('Undo', undo), dismiss),
    notInForce.map(sentence => h('p.whole', message(sentence))),
  );
}

/** Draws the notices and the bottom line. It runs each second, so a page that has stopped does not look healthy. */
export function drawFrame() {
  const { user, trial } = state;
  const left = trial ? Math.ceil((trial.ends - performance.now()) / 1000) : 0;
  if (trial && left <= 0) {
    say('The trial has ended, and its change is reverted');
    state.trial = undefined;
  } else if (trial && ANNOUNCED.includes(left)) say(`The change on trial reverts in ${left} seconds`);
  update(byId('notices'), [fault(), state.trial ? trialNotice(state.trial, left) : h('span'), savedNotice()]);
  // Without a node, a view is not drawn again.
  document.body.classList.toggle('read-only', obstacle() !== '');
  byId('notices').style.setProperty('--left', `${trial ? (100 * left) / trial.seconds : 0}%`);
  document.body.classList.toggle('old', isOld());
  byId('node').textContent = ownMember()?.name ?? '';
  byId('who').textContent = user.name && `${user.name}, ${user.role}`;
  const live = [isOld() ? 'last answer' : 'live', time(state.answered)];
  const parts = [['voting hosts', isOld() ? 'not known' : voters().short], live];
  update(
    byId('live'),
    parts.map(([name, value]) => h('span', `${name} `, h('b', value))),
  );
  document.querySelector('.top')?.setAttribute('data-live', live.join(' '));
}
