// Joins flows into edges between groups, and arranges those that fit into a picture with three columns.

/** @import {Flow} from './api.js' */

import { portText } from './protocols.js';

/** @typedef {{name: string, column: number, members: Set<string>}} Group The members are its hosts or addresses that have a flow. */
/** @typedef {{from: Group, to: Group, verdict: string, ports: Map<string, number>, flows: Flow[], count: number}} Edge */
/** @typedef {{from: Group, to: Group, lines: Map<string, Edge[]>}} Pair It has one line for each verdict, with the edges of both directions. */

export const [CLIENTS, HOSTS, SERVERS] = [0, 1, 2];

/** The groups in each column of the picture, and its lines. More cannot be told apart. */
export const GROUPS_MAX = 10;
const LINES_MAX = 24;

const VERDICT_ORDER = ['Deny', 'WouldDeny', 'Allow'];

/**
 * One edge for each client group, server group and verdict, in the order of their importance.
 * @param {Flow[]} flows
 * @param {Map<string, string>} hostGroups The name of the group of each host.
 */
export function edgesOf(flows, hostGroups) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  /** @type {(outside: number, address: string, name?: string) => Group} */
  const groupOf = (outside, address, name = '') => {
    const column = hostGroups.has(name) ? HOSTS : outside;
    const title = hostGroups.get(name) ?? (name || 'other addresses');
    const group = groups.get(`${column} ${title}`) ?? { name: title, column, members: new Set() };

    groups.set(idOf(group), group);
    group.members.add(column === HOSTS ? name : address);
    return group;
  };

  /** @type {Map<string, Edge>} */
  const edges = new Map();
  for (const flow of distinct(flows, hostGroups)) {
    const from = groupOf(CLIENTS, flow.source, flow.sourceName);
    const to = groupOf(SERVERS, flow.destination, flow.destinationName);
    const key = JSON.stringify([idOf(from), idOf(to), flow.verdict]);
    const edge = edges.get(key) ?? { from, to, verdict: flow.verdict, ports: new Map(), flows: /** @type {Flow[]} */ ([]), count: 0 };

    const count = Math.max(flow.count, flow.open);
    edge.ports.set(portText(flow), (edge.ports.get(portText(flow)) ?? 0) + count);
    edge.flows.push(flow);
    edge.count += count;
    edges.set(key, edge);
  }
  return byTurns([...edges.values()].sort((one, other) => other.flows.length - one.flows.length || other.count - one.count));
}

/**
 * A network set can have the name of a group of hosts.
 * @param {Group} group
 */
export const idOf = ({ column, name }) => `${column} ${name}`;

/**
 * Both ends record a flow between two hosts. The client only knows that its packets have left, so the record of the server counts.
 * @param {Flow[]} flows
 * @param {Map<string, string>} hostGroups
 */
function distinct(flows, hostGroups) {
  const key = (/** @type {Flow} */ { source, destination, protocol, port }) => [source, destination, protocol, port].join();
  const arrived = new Set(flows.filter(flow => flow.direction === 'Incoming').map(key));
  const isDecidedByServer = (/** @type {Flow} */ flow) =>
    flow.direction !== 'Incoming' && flow.verdict === 'Allow' && (arrived.has(key(flow)) || (hostGroups.has(flow.destinationName ?? '') && flow.answered + flow.open === 0));
  return flows.filter(flow => !isDecidedByServer(flow));
}

/**
 * Takes an edge of each verdict in turn, so that many edges of one verdict cannot displace the others.
 * @param {Edge[]} edges
 */
function byTurns(edges) {
  const queues = VERDICT_ORDER.map(verdict => edges.filter(edge => edge.verdict === verdict));
  return edges.flatMap((_, turn) => queues.flatMap(queue => queue.slice(turn, turn + 1)));
}

/**
 * The pairs of groups that have an edge, whichever of them is the client.
 * @param {Edge[]} edges
 */
export function pairsOf(edges) {
  /** @type {Map<string, Pair>} */
  const pairs = new Map();
  for (const edge of edges) {
    const key = JSON.stringify([edge.from, edge.to].map(idOf).sort());
    const pair = pairs.get(key) ?? { from: edge.from, to: edge.to, lines: new Map() };

    pair.lines.set(edge.verdict, [...(pair.lines.get(edge.verdict) ?? []), edge]);
    pairs.set(key, pair);
  }
  return [...pairs.values()];
}

/** @param {Pair[]} pairs */
export const countLines = pairs => pairs.reduce((sum, pair) => sum + pair.lines.size, 0);

/**
 * The first pairs that fit into the picture. A pair gets all of its lines or none, because its denied line alone would look like an outage.
 * A line from an outside client to an outside server would run across the hosts.
 * @param {Pair[]} pairs
 */
export function drawable(pairs) {
  const columns = [CLIENTS, HOSTS, SERVERS].map(() => new Set());
  /** @type {Pair[]} */
  const chosen = [];

  for (const pair of pairs) {
    const ends = [...new Set([pair.from, pair.to])];
    const fits = columns.every((groups, column) => groups.size + ends.filter(end => end.column === column && !groups.has(end)).length <= GROUPS_MAX);
    if (!fits || countLines([...chosen, pair]) > LINES_MAX || ends.every(end => end.column !== HOSTS)) continue;

    ends.forEach(end => columns[end.column].add(end));
    chosen.push(pair);
  }
  return chosen;
}

/**
 * The groups of each column from top to bottom. It starts from the order of their names, and moves a group wherever that leaves fewer
 * crossings. So the picture stays calm as long as its lines are the same.
 * @param {Pair[]} pairs
 */
export function arrange(pairs) {
  const groups = [...new Set(pairs.flatMap(pair => [pair.from, pair.to]))].sort(byName);
  let columns = [CLIENTS, HOSTS, SERVERS].map(column => groups.filter(group => group.column === column));
  let least = crossings(pairs, columns);

  for (let before = Infinity; least < before && least > 0; ) {
    before = least;
    for (const group of groups) {
      const others = columns[group.column].filter(other => other !== group);
      for (let place = 0; place <= others.length; place++) {
        const moved = columns.map((column, number) => (number === group.column ? [...others.slice(0, place), group, ...others.slice(place)] : column));
        const count = crossings(pairs, moved);
        if (count < least) [columns, least] = [moved, count];
      }
    }
  }
  return columns;
}

/**
 * A line between two groups of hosts is an arc on their right, so it also crosses the lines to servers that start within it.
 * @param {Pair[]} pairs
 * @param {Group[][]} columns
 */
export function crossings(pairs, columns) {
  const place = (/** @type {Group} */ group) => columns[group.column].indexOf(group);
  const spans = pairs.map(({ from, to }) => {
    const ends = [place(from), place(to)];
    return { side: from.column + to.column, ends: from.column === to.column ? ends.sort((one, other) => one - other) : ends };
  });

  let count = 0;
  for (const {
    side,
    ends: [start, end],
  } of spans) {
    const isArc = side === HOSTS + HOSTS;
    const isWithin = (/** @type {number} */ position) => start < position && position < end;

    for (const other of spans) {
      const [otherStart, otherEnd] = other.ends;
      if (isArc && other.side === side) count += Number(isWithin(otherStart) && otherEnd > end);
      else if (isArc && other.side === HOSTS + SERVERS) count += Number(isWithin(otherStart));
      else if (other.side === side) count += Number(start < otherStart && end > otherEnd);
    }
  }
  return count;
}

/** @type {(one: Group, other: Group) => number} */
export const byName = (one, other) => one.column - other.column || one.name.localeCompare(other.name, 'en', { numeric: true });
