// The plan of a change: who gains and who loses access, and which tests fail. Its words are those of the terminal.

/** @import {Traffic} from './api.js' */
/** @import {Content} from './dom.js' */

import { code, h, icon, row, table } from './dom.js';
import { flowLine, many } from './format.js';
import { unknownTraffic, whereKnown } from './unknown.js';

/** @typedef {{sign: string, port: string, program: string, now: string, afterwards: string, loses: string}} PlanRow */
/** @typedef {{title: string, rows: PlanRow[], unchanged: string, unknown: string[]}} PlanTable */
/** @typedef {{tables: PlanTable[]}} ShownPlan */
/** @typedef {{shown: ShownPlan, tests: {test: string, case: number}[] | null, needsTrial?: string[] | null}} Impact */
/** @typedef {{impact: Impact | null, needsAdmin: boolean}} Effects There is no impact if nothing would be written. */

const LISTED_MAX = 20;

/** @type {[field: keyof PlanRow, heading: string][]} The columns after the port. */
const COLUMNS = [
  ['program', 'Program'],
  ['now', 'Now'],
  ['afterwards', 'Afterwards'],
  ['loses', 'Loses access'],
];

/**
 * @param {Impact} impact
 * @returns {Content}
 */
export function plan({ shown: { tables }, tests }) {
  return [tables.length > 0 ? tables.map(planTable) : h('p.lead', 'This change opens and closes nothing.'), failedTests(tests)];
}

/** @param {PlanTable} planned */
function planTable({ title, rows, unchanged, unknown }) {
  const columns = COLUMNS.filter(([field]) => rows.some(changed => changed[field]));
  const line = (/** @type {PlanRow} */ changed) =>
    row(
      code(`${changed.sign}\u00a0${changed.port}`),
      ...columns.map(([field, heading]) => h(field === 'loses' ? 'td.t-deny' : 'td', { 'data-heading': heading }, changed[field] || null)),
    );

  return h(
    '.plan',
    h('h3', title),
    rows.length > 0 && table('.dense.access', title, ['Port', ...columns.map(([, heading]) => heading)], rows.map(line)),
    unchanged && h('p.dim', `Unchanged: ${unchanged}`),
    unknown.map(reason => h('p.callout', `Unknown: ${reason}`)),
  );
}

/** @param {Impact['tests']} tests */
function failedTests(tests) {
  if (!tests) return h('p.callout', 'Unknown: the node has sent no results of the tests');

  return tests.length > 0 && h('.plan', h('h3', icon('deny'), ' Tests'), list(tests.map(failed => [code(failed.test), ` case ${failed.case} fails`])));
}

/**
 * The flows of the last hour that the open trial denies. This is no warning, because the change can be meant to deny them.
 * @param {Traffic | Error} stopped
 */
export function stoppedFlows(stopped) {
  if (stopped instanceof Error) return unknownTraffic(stopped);

  const count = stopped.flows.length + stopped.moreFlows;
  if (count === 0) return [h('p.lead', `It stops no flow of the last hour${whereKnown(stopped)}.`), unknownTraffic(stopped)];

  const lines = stopped.flows.map(flow => code(flowLine(flow)));
  return [h('.plan.stopped', h('p', `It stops ${many(count, 'flow')} that worked in the last hour.`), list(lines)), unknownTraffic(stopped)];
}

/** @param {Content[]} items */
const list = items =>
  h(
    'ul',
    items.slice(0, LISTED_MAX).map(item => h('li', [item])),
    items.length > LISTED_MAX && h('li.dim', `and ${items.length - LISTED_MAX} more`),
  );
