// What a change opens and closes, and which connections, flows and tests it affects. The node has calculated all of it.

/** @import {Traffic} from './api.js' */
/** @import {Content, Icon} from './dom.js' */
/** @import {VerdictChange} from './verdicts.js' */

import { code, h, icon } from './dom.js';
import { many, some } from './format.js';
import { state } from './frame.js';
import { portText } from './protocols.js';
import { verdictTexts } from './verdicts.js';

/**
 * @typedef {{rules: {endpoints: string[], verdicts: VerdictChange[]}, tests: {test: string, case: number}[] | null, flows?: Traffic,
 *   connections: {unknown: {node: string}[], nodes: {count: number, examples: {from: string, to: string, yours: boolean}[]}[]}}} Impact
 */

const LISTED_MAX = 20;

/** @type {(name: Icon, title: string, ...text: Content[]) => Content} */
const effect = (name, title, ...text) => [h('dt', icon(name), title), h('dd', text)];

/** @param {Content[]} items */
const list = items => h('ul', items.slice(0, LISTED_MAX).map(item => h('li', [item])), items.length > LISTED_MAX && h('li.dim', `and ${items.length - LISTED_MAX} more`));

/**
 * @param {Impact} impact
 * @param {{verb: string, stopped?: Traffic, hasPorts?: boolean}} options `stopped` has the flows of the last hour that the change denies.
 */
export function effects(impact, { verb, stopped = impact.flows, hasPorts = true }) {
  return h('dl.effect', hasPorts && ports(impact), connections(impact), stopped && flows(stopped, verb), tests(impact));
}

/** @param {Impact} impact */
function ports({ rules: { verdicts } }) {
  if (verdicts.length === 0) return effect('ok', 'Ports', 'None opens or closes.');

  const hosts = new Map([...state.endpoints.values()].flat().map(({ metadata, spec }) => [metadata.name, spec.node]));
  return effect(verdicts[0].verdict === 'Deny' ? 'warn' : 'ok', 'Ports', list(verdictTexts(verdicts, hosts)));
}

/** @param {Impact} impact */
function connections({ connections: { nodes, unknown } }) {
  const count = nodes.reduce((sum, node) => sum + node.count, 0);
  const silent = unknown.length > 0 && ` No answer from ${some(unknown.map(({ node }) => node))}.`;
  if (count === 0) return effect(silent ? 'none' : 'ok', 'Open connections', 'None is affected.', silent);

  const examples = nodes.flatMap(node => node.examples);
  const yours = examples.some(example => example.yours) ? h('b.t-deny', 'Your own login is among them.') : 'Your own is not affected.';
  return effect('warn', 'Open connections', `${count} could not be opened again, and last until one end closes. `, yours, silent, list(examples.map(({ from, to }) => code(`${from} → ${to}`))));
}

/**
 * @param {Traffic} stopped
 * @param {string} verb
 */
function flows({ flows, moreFlows, unknown }, verb) {
  const count = flows.length + moreFlows;
  const silent = Object.keys(unknown).length > 0 && ` No answer from ${some(Object.keys(unknown))}.`;
  if (count === 0) return effect(silent ? 'none' : 'ok', 'Traffic', `It ${verb} no flow of the last hour.`, silent);

  const lines = flows.map(flow => code(`${flow.sourceName ?? flow.source} → ${flow.destinationName ?? flow.destination} ${portText(flow)}`));
  return effect('warn', 'Traffic', `It ${verb} ${many(count, 'flow')} that worked in the last hour.`, silent, list(lines));
}

/** @param {Impact} impact */
function tests({ tests }) {
  if (!tests) return effect('none', 'Tests', 'Not known.');

  return tests.length > 0 && effect('deny', 'Tests', list(tests.map(failed => [code(failed.test), ` case ${failed.case} fails`])));
}
