// Makes changes. The page only names a command: the node plans it, says what it does, and decides whether it needs a trial.

/** @import {Content} from './dom.js' */
/** @import {Impact} from './impact.js' */

import { request } from './api.js';
import { button, code, h, icon } from './dom.js';
import { commandLine, withoutCtl } from './format.js';
import { closeDialog, confirmation, readState, say, showDialog, state, writingButton } from './frame.js';
import { effects } from './impact.js';

/**
 * `undo` replaces the command `undo`, and `back` opens the form again.
 * @typedef {{title: string, words: string[], undo?: string[], back?: () => void}} Proposal
 */
/**
 * What `ctl --json` prints.
 * @typedef {{error?: string | null, changed?: boolean, output?: string, warnings?: {message: string}[], revision?: number | null,
 *   trial?: string | null, impact?: Impact, needsTrial?: string[]}} Result
 */

/** The output of these commands says what closes more briefly than a list of ports would. */
const WITHOUT_PORTS = ['protect', 'unprotect', 'block', 'unblock'];

/**
 * @param {string} action
 * @param {object} body
 * @returns {Promise<Result>}
 */
export const act = (action, body) => request(`/actions/${action}`, body).catch(error => ({ error: error.message }));

/**
 * A button that shows what a command would do.
 * @param {string} label
 * @param {Proposal} proposal
 * @param {string} [description] For screen readers.
 */
export const proposeButton = (label, proposal, description) => writingButton(label, () => propose(proposal), description);

/** @param {Proposal} proposal */
export async function propose(proposal) {
  const isStillOpen = showDialog(proposal.title, [shownCommand(proposal), h('p.dim', { role: 'status' }, 'The node checks what this would do…')]);
  const preview = await act('preview', { words: proposal.words });

  if (isStillOpen()) showPreview(proposal, preview);
}

/** @param {Proposal} proposal */
const shownCommand = ({ words }) => h('p.remedy', code(commandLine(words)));

/**
 * @param {Proposal} proposal
 * @param {Result} preview
 */
function showPreview(proposal, { error, changed, output = '', warnings = [], impact, needsTrial = [] }) {
  const { title, words, back } = proposal;
  const backButton = back && button('Back', back);
  if (error) return showDialog(title, [shownCommand(proposal), problem(error)], backButton);

  const text = [
    shownCommand(proposal),
    output.trim() && h('pre', output.trim().replaceAll('appliance ctl ', 'appliance ')),
    warnings.map(({ message }) => h('p.callout', `Warning: ${message}`)),
    changed ? impact && effects(impact, { verb: 'would stop', hasPorts: !WITHOUT_PORTS.includes(words[0]) }) : h('p', 'This changes nothing.'),
    changed && needsTrial.length > 0 && trialNote(needsTrial),
  ];
  const choice = needsTrial.length > 0 ? button('Start the trial', () => save(proposal, true)) : button('Save', () => save(proposal, false));
  showDialog(title, text, [backButton, changed && choice]);
}

/** @param {string} message */
export const problem = message => h('p.problem', { role: 'alert' }, icon('deny'), ' ', withoutCtl(message));

/** @param {string[]} reasons */
const trialNote = reasons =>
  h('.callout', h('p', `This change needs a trial, because ${reasons.join(', and ')}. It reverts after ten minutes unless you keep it.`), !state.facts.confirmsTrials && confirmation(''));

/**
 * @param {Proposal} proposal
 * @param {boolean} trial
 */
async function save(proposal, trial) {
  showDialog(proposal.title, [shownCommand(proposal), h('p.dim', { role: 'status' }, 'The node makes the change…')]);
  const result = await act('run', { words: proposal.words, trial });
  // The node has found a reason for a trial since the preview.
  if (result.error || result.needsTrial) return void showPreview(proposal, result);

  closeDialog();
  const undo = { title: 'Undo the change', words: proposal.undo ?? ['undo', String(result.revision)] };
  state.saved = result.changed && !result.trial ? { command: commandLine(proposal.words), undo: () => save(undo, false) } : undefined;
  say(result.trial ? `${result.trial} is on trial` : result.changed ? 'The change is saved' : 'Nothing has changed');

  await readState();
  state.refresh();
}
