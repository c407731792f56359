// What the open trial opens and closes, in a few lines for its notice.

/** @import {Content} from './dom.js' */
/** @import {Effects, PlanRow} from './impact.js' */

import { orError, request } from './api.js';
import { code, h } from './dom.js';
import { many } from './format.js';
import { message } from './text.js';

/** The notice stays above each view, so it has only this number of rows. */
const ROWS_MAX = 2;

/** The query reaches all hosts, so it is repeated only after a change, or this long after a failure. */
const RETRY_MS = 10000;

/** @type {{trial: string, revision?: number, effects: Effects | Error, time: number} | undefined} */
let last;
let isAsking = false;

/**
 * @param {string} trial
 * @param {number | undefined} revision
 */
export async function followPlan(trial, revision) {
  const isDue = last?.trial !== trial || last.revision !== revision || (last.effects instanceof Error && performance.now() - last.time > RETRY_MS);
  if (isAsking || !isDue) return;

  isAsking = true;
  /** @type {Effects | Error} */
  const effects = await orError(request(`/effects/${trial}`));
  last = { trial, revision, effects, time: performance.now() };
  isAsking = false;
}

/**
 * @param {string} trial
 * @returns {Content}
 */
export function planLines(trial) {
  if (last?.trial !== trial) return line('What it opens and closes is not known yet.');
  if (last.effects instanceof Error) return line('What it opens and closes is not known: ', message(last.effects.message));

  const tables = last.effects.impact?.shown.tables ?? [];
  if (tables.length === 0) return line('It opens and closes nothing.');

  const rows = tables.flatMap(({ title, rows }) => rows.map(row => rowLine(title, row)));
  const doubts = [...new Set(tables.flatMap(table => table.unknown))];
  return [
    rows.slice(0, ROWS_MAX),
    rows.length > ROWS_MAX && line(`“Review” shows ${many(rows.length - ROWS_MAX, 'more row')} of the plan.`),
    doubts.length > 0 && line(`Unknown: ${doubts.slice(0, ROWS_MAX).join('; ')}`),
  ];
}

/**
 * @param {string} title
 * @param {PlanRow} row
 */
function rowLine(title, { port, now, afterwards, loses }) {
  const clients = afterwards ? [' is open to ', h('b', afterwards), `, instead of ${now}`] : ` loses ${loses}`;

  return line(`${title}: `, code(port), clients);
}

/** @param {Content[]} content */
const line = (...content) => h('p.whole', content);
