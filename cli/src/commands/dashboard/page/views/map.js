// Who talks to whom: clients on the left, servers on the right, and a line for each verdict between two groups. A table has the same.

/** @import {Flow, Traffic} from '../api.js' */
/** @import {Page} from '../app.js' */
/** @import {Edge, Group} from '../graph.js' */

import { traffic } from '../api.js';
import { button, code, h, icon, pages, row, select, sheet, svg, table } from '../dom.js';
import { DENIED, VERDICTS, missingHosts, passesNow, why } from '../flows.js';
import { CHECK, many, number, some } from '../format.js';
import { ownLabels, state } from '../frame.js';
import { GROUPS_MAX, byName, drawable, edgesOf } from '../graph.js';
import { PROTOCOLS } from '../protocols.js';

/**
 * The widths of the picture, of its boxes and of a letter, and whether the ports and the client of an edge need a line each.
 * @typedef {{name: string, width: number, client: number, server: number, letter: number, isStacked: boolean}} Size
 */

/** The most that a node sends. Denied and allowed flows have a query each, because the denied ones come first. */
const FLOWS_MAX = 2000;
const PAGE = 50;

/** @type {Size[]} The style sheet shows one of them. A scaled picture would be too small on a phone. */
const SIZES = [
  { name: 'large', width: 960, client: 200, server: 400, letter: 7.9, isStacked: false },
  { name: 'small', width: 320, client: 112, server: 144, letter: 6.7, isStacked: true },
];

/** Heights in the picture: the titles of the sides, a row of text, the space between boxes, and the least box of a client. */
const [TOP, ROW, GAP, CLIENT] = [24, 20, 10, 46];

/** No label has this key. */
const BY_HOST = ' host';

const filter = { key: '', group: '', offset: 0, isPaused: false };

/** @type {{answers: (Traffic | Error)[], time: number} | undefined} */
let last;

/** @param {Partial<typeof filter>} values */
const change = values => (Object.assign(filter, { offset: 0 }, values), state.refresh());

/** @returns {Promise<Page>} */
export async function mapView() {
  // Another grouping needs no new data.
  if (!last || (!filter.isPaused && performance.now() - last.time > 5000)) {
    last = { answers: await Promise.all([DENIED, ['Allow']].map(verdicts => traffic([], { verdicts, limit: FLOWS_MAX }))), time: performance.now() };
  }
  const heading = h('h1', { tabindex: -1 }, 'Map');
  const [denied, allowed] = last.answers;
  if (denied instanceof Error || allowed instanceof Error) return { content: [heading, h('p.dim', last.answers.find(answer => answer instanceof Error)?.message)], command: 'flows' };

  const labels = new Map(state.cluster.members.map(({ name }) => [name, ownLabels((state.endpoints.get(name) ?? []).map(endpoint => endpoint.metadata))]));
  const keys = labelKeys([...labels.values()]);
  const key = [...keys, BY_HOST].includes(filter.key) ? filter.key : (keys[0] ?? BY_HOST);
  const hostGroups = new Map([...labels].map(([host, own]) => [host, key === BY_HOST ? host : own.has(key) ? `${key}=${own.get(key)}` : `without ${key}`]));
  const current = denied.flows.filter(flow => !passesNow(flow));
  const all = edgesOf(withoutNoise([...current, ...allowed.flows]), hostGroups);
  const names = [...new Set([...new Set(all.flatMap(edge => [edge.from, edge.to]))].sort(byName).map(group => group.name))];
  const group = names.includes(filter.group) ? filter.group : '';
  const edges = all.filter(edge => !group || edge.from.name === group || edge.to.name === group);
  const drawn = drawable(edges);
  const content = [
    heading,
    h('p.dim', `Who has talked to whom in the last 15 minutes${filter.isPaused ? ', paused' : ''}`),
    h(
      '.tools',
      h('label', 'Group by', select('key', key, [...keys.map(choice), [BY_HOST, 'each host']], value => change({ key: value }))),
      h('label', 'Only', select('group', group, [['', 'all groups'], ...names.map(choice)], value => change({ group: value }))),
      button(filter.isPaused ? 'Resume' : 'Pause', () => change({ isPaused: !filter.isPaused, offset: filter.offset })),
    ),
    h(
      '.stack',
      h(
        '.sheet',
        drawn.length > 0 ? [legend(), SIZES.map(size => picture(drawn, size))] : h('.empty', h('h2', 'No flow was recorded')),
        omissions(edges.length, drawn.length, denied.flows.length - current.length, denied, allowed),
      ),
      edges.length > 0 && edgeTable(edges),
    ),
  ];
  return { content, command: 'flows', isPaused: filter.isPaused };
}

/**
 * Removes invalid packets, and the connections between members. An open host has no rule that would mark these, so their ports tell.
 * @param {Flow[]} flows
 */
function withoutNoise(flows) {
  const clusterPorts = new Map(state.cluster.members.map(({ name, api, peer }) => [name, [...api, ...peer].map(address => Number(address.split(':').at(-1)))]));
  const isOfCluster = (/** @type {Flow} */ { verdict, protocol, port, sourceName = '', destinationName = '' }) =>
    verdict === 'Allow' && PROTOCOLS[protocol] === 'TCP' && clusterPorts.has(sourceName) && clusterPorts.get(destinationName)?.includes(port);
  return flows.filter(flow => flow.check !== CHECK.ConnectionTracking && flow.check !== CHECK.Cluster && !isOfCluster(flow));
}

/** @type {(name: string) => [string, string]} */
const choice = name => [name, name];

/**
 * The keys of all labels. The first one is the default: it divides the hosts into groups that fit, and the most hosts have it.
 * @param {Map<string, string>[]} hosts
 */
function labelKeys(hosts) {
  /** @type {Map<string, {hosts: number, values: Set<string>}>} */
  const uses = new Map();
  for (const [key, value] of hosts.flatMap(labels => [...labels])) {
    const use = uses.get(key) ?? { hosts: 0, values: new Set() };
    uses.set(key, { hosts: use.hosts + 1, values: use.values.add(value) });
  }
  const ranked = [...uses].map(([key, use]) => ({ key, ...use, fits: Number(use.values.size > 1 && use.values.size <= GROUPS_MAX) }));
  return ranked.sort((one, other) => other.fits - one.fits || other.hosts - one.hosts || one.key.localeCompare(other.key)).map(use => use.key);
}

/** @type {(verdict: string, x: number, y: number) => SVGElement} */
const mark = (verdict, x, y) => svg('use', { href: `#i-${VERDICTS[verdict][0]}`, x, y: y - 8, width: 16, height: 16 });

function legend() {
  const sample = (/** @type {string} */ verdict) => svg('svg', { class: `edge ${verdict}`, 'aria-hidden': 'true' }, svg('path', { d: 'M2 8H44' }), mark(verdict, 48, 8));
  return h('ul.legend', Object.entries(VERDICTS).map(([verdict, [, text]]) => h('li', sample(verdict), text)));
}

/**
 * Each edge ends in a row of its own in the box of its server, so its ports never cover those of another. The row repeats the client,
 * because lines that cross are hard to follow.
 * @param {Edge[]} edges Sorted by server.
 * @param {Size} size
 */
function picture(edges, { name, width, client, server, letter, isStacked }) {
  const rowHeight = isStacked ? ROW + 14 : ROW;
  const side = (/** @type {'from' | 'to'} */ end) => [...new Set(edges.map(edge => edge[end]))].sort(byName).map(group => ({ group, edges: edges.filter(edge => edge[end] === group) }));
  const [clients, servers] = [side('from'), side('to')];
  const heights = [clients.map(box => Math.max(CLIENT, 6 * box.edges.length)), servers.map(box => CLIENT + rowHeight * box.edges.length)];
  const height = Math.max(...heights.map(boxes => sum(boxes) + GAP * boxes.length));
  const [clientTops, serverTops] = heights.map(boxes => spread(boxes, height));
  const [left, column] = [width - server, (server - 30) / (isStacked ? 1 : 2)];
  const letters = (/** @type {number} */ space) => Math.floor(space / letter);

  /** @type {(group: Group, x: number, y: number, across: number, down: number) => SVGElement} */
  const box = (group, x, y, across, down) =>
    svg(
      'g',
      { class: group.isHosts ? 'group' : 'group outside' },
      svg('title', `${group.name}: ${some([...group.members])}`),
      svg('rect', { x: x + 0.5, y, width: across - 1, height: down, rx: 4 }),
      svg('text', { class: 'name', x: x + 6, y: y + 19 }, shorten(group.name, letters(across - 7))),
      svg('text', { class: 'dim', x: x + 6, y: y + 36 }, sizeText(group)),
    );
  const line = (/** @type {Edge} */ edge) => {
    const [from, to] = [clients.findIndex(known => known.group === edge.from), servers.findIndex(known => known.group === edge.to)];
    const start = clientTops[from] + (heights[0][from] * (clients[from].edges.indexOf(edge) + 1)) / (clients[from].edges.length + 1);
    const [end, middle] = [serverTops[to] + CLIENT + rowHeight * servers[to].edges.indexOf(edge) + 6, (client + left) / 2];
    return svg(
      'g',
      { class: `edge ${edge.verdict}` },
      svg('title', `${VERDICTS[edge.verdict][1]}: ${edge.from.name} to ${edge.to.name}, ${some(ports(edge))}`),
      svg('path', { d: `M${client} ${start}C${middle} ${start} ${middle} ${end} ${left + 3} ${end}` }),
      mark(edge.verdict, left + 5, end),
      svg('text', { x: left + 26, y: end + 4 }, fitted(ports(edge), letters(column))),
      svg('text', { class: 'client', x: left + 26 + (isStacked ? 0 : column), y: end + (isStacked ? 17 : 4) }, `${isStacked ? '' : 'from '}${shorten(edge.from.name, letters(column) - (isStacked ? 0 : 5))}`),
    );
  };
  return svg(
    'svg',
    { class: `map ${name}`, viewBox: `0 0 ${width} ${TOP + height}`, role: 'img', 'aria-label': 'The flows between the groups. The table below has the same.' },
    svg('text', { class: 'dim', x: 0, y: 14 }, 'From'),
    svg('text', { class: 'dim', x: left, y: 14 }, 'To'),
    clients.map(({ group }, index) => box(group, 0, clientTops[index], client, heights[0][index])),
    servers.map(({ group }, index) => box(group, left, serverTops[index], server, heights[1][index])),
    edges.map(line),
  );
}

/** @param {number[]} values */
const sum = values => values.reduce((total, value) => total + value, 0);

/**
 * The tops of boxes that share a height.
 * @param {number[]} boxes
 * @param {number} height
 */
function spread(boxes, height) {
  const gap = (height - sum(boxes)) / boxes.length;
  return boxes.map((_, index) => Math.round(TOP + sum(boxes.slice(0, index)) + gap * (index + 0.5)));
}

/**
 * Names in a fleet often differ only at their end, so the middle is cut.
 * @param {string} text
 * @param {number} letters
 */
const shorten = (text, letters) => (text.length > letters ? `${text.slice(0, Math.floor(letters / 2) - 1)}…${text.slice(-Math.ceil(letters / 2))}` : text);

/**
 * As many ports as fit, and the number of the others.
 * @param {string[]} all
 * @param {number} letters
 */
function fitted(all, letters) {
  const text = (/** @type {number} */ count) => all.slice(0, count).join(', ') + (count < all.length ? ` +${all.length - count}` : '');
  let count = 1;
  while (count < all.length && text(count + 1).length <= letters) count++;
  return text(count);
}

/** @param {Edge} edge */
const ports = edge => [...edge.ports].sort((one, other) => other[1] - one[1]).map(([port]) => port);

/** @param {Group} group */
const sizeText = ({ isHosts, members }) => (isHosts ? many(members.size, 'host') : many(members.size, 'address', 'addresses'));

/**
 * @param {number} edges
 * @param {number} drawn
 * @param {number} passing The denied flows that would pass now.
 * @param {Traffic} denied
 * @param {Traffic} allowed
 */
function omissions(edges, drawn, passing, denied, allowed) {
  const [more, scanners] = [denied.moreFlows + allowed.moreFlows, denied.scans.addresses];
  const parts = [
    'the connections of the cluster itself',
    'invalid packets',
    scanners > 0 && `scans from ${many(scanners, 'address', 'addresses')}`,
    passing > 0 && `${many(passing, 'denied flow')} that would pass now`,
    more > 0 && `${many(more, 'less important flow')} that the hosts have not sent`,
  ];
  return [
    drawn < edges && h('p.foot', `The picture has ${drawn} of ${number(edges)} lines, the largest that fit. The table has all; “Only” draws those of one group.`),
    h('p.dim.foot', `Left out: ${parts.filter(Boolean).join('; ')}.`),
    missingHosts(denied) || missingHosts(allowed),
  ];
}

/** @param {Edge[]} edges */
function edgeTable(edges) {
  const offset = filter.offset < edges.length ? filter.offset : 0;
  const rows = edges.slice(offset, offset + PAGE).map(edge => {
    const [name, text] = VERDICTS[edge.verdict];
    return row(code(edge.from.name), code(edge.to.name), [icon(name), ` ${text}`], code(some(ports(edge))), h('td.num', many(edge.flows.length, 'flow')), h('.do', why(edge.flows[0])));
  });
  const title = 'The map as a table';
  return sheet(title, h('span.dim', '“Why” explains the first flow of a row'), table('.dense.edges', title, ['From', 'To', 'Result', 'Ports', '#Flows', ''], rows), pages(offset, PAGE, edges.length, value => change({ offset: value })));
}
