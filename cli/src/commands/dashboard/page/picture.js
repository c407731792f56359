// Draws the map. The box under the pointer or with the focus keeps its lines, and shows their ports. All other lines fade.

/** @import {Edge, Group, Line} from './graph.js' */

import { h, svg } from './dom.js';
import { VERDICTS } from './flows.js';
import { many, some } from './format.js';
import { HOSTS, arrange, idOf } from './graph.js';

const TITLES = ['Outside clients', 'Our hosts', 'Outside servers'];

/** The left edges of the columns. The arcs between hosts need more room on their right. */
const LEFT = [0, 370, 880];

const [WIDTH, TOP, BOX_WIDTH, BOX_HEIGHT, GAP, LETTER] = [1080, 28, 200, 46, 22, 7.9];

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

/** @param {Line[]} lines */
export function picture(lines) {
  const columns = arrange(lines);
  const height = Math.max(2, ...columns.map(groups => groups.length)) * (BOX_HEIGHT + GAP);
  const middle = (/** @type {Group} */ group) => TOP + (height * (columns[group.column].indexOf(group) + 0.5)) / columns[group.column].length;

  return svg(
    'svg',
    { class: 'map', viewBox: `0 0 ${WIDTH} ${TOP + height}`, role: 'group', 'aria-label': 'The flows between the groups. The table below has the same.' },
    TITLES.map((title, column) => svg('text', { class: 'dim', x: LEFT[column], y: 14 }, title)),
    columns.flat().map(group => box(group, middle(group), lines)),
    lines.map(line => curve(line, middle(line.from), middle(line.to), height)),
  );
}

/** @type {(edge: Edge) => string} */
const edgeText = edge => `${VERDICTS[edge.verdict][1]}: ${edge.from.name} to ${edge.to.name}, ${some(ports(edge))}`;

/**
 * @param {Group} group
 * @param {number} middle
 * @param {Line[]} lines
 */
function box(group, middle, lines) {
  const { name, column, members } = group;
  const own = lines.filter(line => line.from === group || line.to === group).flatMap(line => line.edges);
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

/**
 * A line between two groups of hosts is an arc on their right, which is wider if they are further apart.
 * @param {Line} line
 * @param {number} start The heights of its ends.
 * @param {number} end
 * @param {number} height
 */
function curve({ from, to, verdict, edges }, start, end, height) {
  const isArc = from.column === to.column;
  const [y1, y2] = from === to ? [start - 12, end + 12] : [start, end];
  const x1 = LEFT[from.column] + BOX_WIDTH;
  const x2 = isArc ? x1 : LEFT[to.column];
  const bend = isArc ? x1 + 30 + (170 * Math.abs(y2 - y1)) / height : (x1 + x2) / 2;

  const [x, y] = [(x1 + x2 + 6 * bend) / 8, (y1 + y2) / 2];
  const all = [...new Set(edges.flatMap(ports))];
  const label = all[0] + (all.length > 1 ? ` +${all.length - 1}` : '');
  const isLit = [from, to].some(group => idOf(group) === active);
  return svg(
    'g',
    { class: `edge ${verdict}${isLit ? ' lit' : ''}`, 'data-from': idOf(from), 'data-to': idOf(to) },
    svg('title', edges.map(edgeText).join('\n')),
    svg('path', { d: `M${x1} ${y1}C${bend} ${y1} ${bend} ${y2} ${x2} ${y2}` }),
    isArc && arrowhead(x2, y2),
    isArc && edges.some(edge => edge.to !== to) && arrowhead(x1, y1),
    svg('circle', { cx: x, cy: y, r: 9 }),
    mark(verdict, x, y),
    svg('text', isArc ? { x: x + 13, y: y + 4 } : { x, y: y - 13, 'text-anchor': 'middle' }, label),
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
