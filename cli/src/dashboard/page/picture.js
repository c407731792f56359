// Draws the map. The box under the pointer or with the focus keeps its lines, and shows their ports. All other lines fade.

/** @import {Edge, Group, Pair} from './graph.js' */

import { h, svg } from './dom.js';
import { VERDICTS } from './flows.js';
import { many, some } from './format.js';
import { HOSTS, arrange, idOf } from './graph.js';

const TITLES = ['Outside clients', 'Our hosts', 'Outside servers'];

/** The left edges of the columns. The arcs between hosts need more room on their right. */
const LEFT = [0, 370, 880];

const [WIDTH, TOP, BOX_WIDTH, BOX_HEIGHT, GAP, LETTER] = [1080, 28, 200, 46, 22, 7.9];

/** @type {Record<string, number>} Each verdict has its own place at a box, so lines with different verdicts do not cover each other. */
const LANES = { Allow: -1, WouldDeny: 0, Deny: 1 };

/** The id of the highlighted group. */
let active = '';

/** @param {EventTarget | null} target */
function highlight(target) {
  active = (target instanceof Element && target.closest('.map .group')?.getAttribute('data-id')) || '';

  for (const line of document.querySelectorAll('.map .edge')) {
    const ends = [line.getAttribute('data-from'), line.getAttribute('data-to')];
    line.classList.toggle('lit', ends.includes(active));
  }
}

document.addEventListener('pointerover', event => highlight(event.target));
document.addEventListener('focusin', event => highlight(event.target));

/** @param {Edge} edge */
export const ports = edge => [...edge.ports].sort((one, other) => other[1] - one[1]).map(([port]) => port);

/** @type {(verdict: string, x: number, y: number) => SVGElement} */
const mark = (verdict, x, y) => svg('use', { href: `#i-${VERDICTS[verdict][0]}`, x: x - 8, y: y - 8, width: 16, height: 16 });

export function legend() {
  const sample = (/** @type {string} */ verdict) => svg('svg', { class: `edge ${verdict}`, 'aria-hidden': 'true' }, svg('path', { d: 'M2 8H44' }), mark(verdict, 56, 8));
  return h(
    'ul.legend',
    Object.entries(VERDICTS).map(([verdict, [, text]]) => h('li', sample(verdict), text)),
    h('li.dim', 'Point at a box to see its ports.'),
  );
}

/** @param {Pair[]} pairs */
export function picture(pairs) {
  const columns = arrange(pairs);
  const height = Math.max(2, ...columns.map(groups => groups.length)) * (BOX_HEIGHT + GAP);
  const middle = (/** @type {Group} */ group) => TOP + (height * (columns[group.column].indexOf(group) + 0.5)) / columns[group.column].length;

  return svg(
    'svg',
    { class: 'map', viewBox: `0 0 ${WIDTH} ${TOP + height}`, role: 'group', 'aria-label': 'The flows between the groups. The table below has the same.' },
    TITLES.map((title, column) => svg('text', { class: 'dim', x: LEFT[column], y: 14 }, title)),
    columns.flat().map(group => box(group, middle(group), pairs)),
    pairs.map(pair => [...pair.lines.values()].map(edges => line(pair, edges, course(pair, edges[0].verdict, middle, height)))),
  );
}

/** @type {(edge: Edge) => string} */
const edgeText = edge => `${VERDICTS[edge.verdict][1]}: ${edge.from.name} to ${edge.to.name}, ${some(ports(edge))}`;

/**
 * @param {Group} group
 * @param {number} middle
 * @param {Pair[]} pairs
 */
function box(group, middle, pairs) {
  const { name, column, members } = group;
  const own = pairs.filter(pair => pair.from === group || pair.to === group).flatMap(pair => [...pair.lines.values()].flat());
  const [x, y] = [LEFT[column], middle - BOX_HEIGHT / 2];

  return svg(
    'g',
    { class: column === HOSTS ? 'group' : 'group outside', 'data-id': idOf(group), tabindex: 0, role: 'img', 'aria-label': [name, ...own.map(edgeText)].join('. ') },
    svg('title', `${name}: ${some([...members])}`),
    svg('rect', { x: x + 1, y, width: BOX_WIDTH - 2, height: BOX_HEIGHT, rx: 4 }),
    svg('text', { class: 'name', x: x + 8, y: y + 19 }, shorten(name, Math.floor((BOX_WIDTH - 16) / LETTER))),
    svg('text', { class: 'dim', x: x + 8, y: y + 36 }, column === HOSTS ? many(members.size, 'host') : many(members.size, 'address', 'addresses')),
  );
}

/** @typedef {{x1: number, y1: number, x2: number, y2: number, bend: number, x: number, y: number}} Course The ends and the bend of a line, and its mark. */

/**
 * A line between two groups of hosts is an arc on their right, which is wider if they are further apart. The arcs of one pair are nested.
 * @param {Pair} pair
 * @param {string} verdict
 * @param {(group: Group) => number} middle
 * @param {number} height
 * @returns {Course}
 */
function course({ from, to, lines }, verdict, middle, height) {
  const lane = LANES[verdict];
  const isArc = from.column === to.column;
  const [start, end] = [middle(from), middle(to)];

  const shift = isArc && start > end ? -12 * lane : 12 * lane;
  const [y1, y2] = from === to ? [start - 13 + 6 * lane, end + 13 - 6 * lane] : [start + shift, isArc ? end - shift : end + shift];
  const x1 = LEFT[from.column] + BOX_WIDTH;
  const x2 = isArc ? x1 : LEFT[to.column];
  const bend = isArc ? x1 + 66 - 30 * lane + (150 * Math.abs(end - start)) / height : (x1 + x2) / 2;

  // The marks of one pair are at different points of their curves, so that they and their ports do not cover each other.
  const along = lines.size > 1 ? 0.5 + (isArc ? 0.12 : 0.22) * lane : 0.5;
  const rest = 1 - along;
  const x = rest ** 3 * x1 + 3 * rest * along * bend + along ** 3 * x2;
  const y = y1 + (y2 - y1) * along ** 2 * (3 - 2 * along);
  return { x1, y1, x2, y2, bend, x, y };
}

/**
 * @param {Pair} pair
 * @param {Edge[]} edges Those with one verdict.
 * @param {Course} course
 */
function line({ from, to }, edges, { x1, y1, x2, y2, bend, x, y }) {
  const [{ verdict }] = edges;
  const isArc = from.column === to.column;
  const isLit = [from, to].some(group => idOf(group) === active);

  const all = [...new Set(edges.flatMap(ports))];
  const label = all[0] + (all.length > 1 ? ` +${all.length - 1}` : '');
  const place = isArc && from !== to ? { x: x + 13, y: y + 4 } : { x, y: verdict === 'Deny' ? y + 22 : y - 13, 'text-anchor': 'middle' };

  return svg(
    'g',
    { class: `edge ${verdict}${isLit ? ' lit' : ''}`, 'data-from': idOf(from), 'data-to': idOf(to) },
    svg('title', edges.map(edgeText).join('\n')),
    svg('path', { d: `M${x1} ${y1}C${bend} ${y1} ${bend} ${y2} ${x2} ${y2}` }),
    isArc && edges.some(edge => edge.to === to) && arrowhead(x2, y2),
    isArc && edges.some(edge => edge.to !== to) && arrowhead(x1, y1),
    svg('circle', { cx: x, cy: y, r: 9 }),
    mark(verdict, x, y),
    svg('text', place, label),
  );
}

/**
 * All other lines lead from left to right.
 * @type {(x: number, y: number) => SVGElement}
 */
const arrowhead = (x, y) => svg('polygon', { points: `${x},${y} ${x + 9},${y - 4.5} ${x + 9},${y + 4.5}` });

/**
 * Names in a fleet often differ only at their end, so the middle is cut.
 * @param {string} text
 * @param {number} letters
 */
const shorten = (text, letters) => (text.length > letters ? `${text.slice(0, Math.floor(letters / 2) - 1)}…${text.slice(-Math.ceil(letters / 2))}` : text);
