// Joins flows into edges between groups of hosts, and chooses those that fit into a picture.

/** @import {Flow} from './api.js' */

import { portText } from './protocols.js';

/** @typedef {{name: string, isHosts: boolean, members: Set<string>}} Group The members are its hosts or addresses that have a flow. */
/** @typedef {{from: Group, to: Group, verdict: string, ports: Map<string, number>, flows: Flow[], count: number}} Edge */

/** The groups on each side of the picture, and its edges. More cannot be told apart. */
export const GROUPS_MAX = 10;
const EDGES_MAX = 24;

const VERDICT_ORDER = ['Deny', 'WouldDeny', 'Allow'];

/**
 * One edge for each client group, server group and verdict, in the order of their importance.
 * @param {Flow[]} flows
 * @param {Map<string, string>} hostGroups The name of the group of each host.
 */
export function edgesOf(flows, hostGroups) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  /** @type {(address: string, name?: string) => Group} */
  const groupOf = (address, name = '') => {
    const isHosts = hostGroups.has(name);
    const title = hostGroups.get(name) ?? (name || 'other addresses');
    // A network set can have the name of a group of hosts.
    const group = groups.get(`${isHosts} ${title}`) ?? { name: title, isHosts, members: new Set() };
    groups.set(`${isHosts} ${title}`, group);
    group.members.add(isHosts ? name : address);
    return group;
  };
  /** @type {Map<string, Edge>} */
  const edges = new Map();
  for (const flow of distinct(flows, hostGroups)) {
    const [from, to] = [groupOf(flow.source, flow.sourceName), groupOf(flow.destination, flow.destinationName)];
    const key = JSON.stringify([from.isHosts, from.name, to.isHosts, to.name, flow.verdict]);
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
 * The first edges that fit into the picture, sorted by server and client.
 * @param {Edge[]} edges
 */
export function drawable(edges) {
  const [clients, servers, chosen] = [new Set(), new Set(), /** @type {Edge[]} */ ([])];
  const fits = (/** @type {Set<Group>} */ side, /** @type {Group} */ group) => side.has(group) || side.size < GROUPS_MAX;
  for (const edge of edges) {
    if (chosen.length === EDGES_MAX || !fits(clients, edge.from) || !fits(servers, edge.to)) continue;
    clients.add(edge.from);
    servers.add(edge.to);
    chosen.push(edge);
  }
  return chosen.sort((one, other) => byName(one.to, other.to) || byName(one.from, other.from) || VERDICT_ORDER.indexOf(one.verdict) - VERDICT_ORDER.indexOf(other.verdict));
}

/**
 * An order that does not depend on the traffic, so that the picture stays calm.
 * @param {Group} one
 * @param {Group} other
 */
export const byName = (one, other) => Number(one.isHosts) - Number(other.isHosts) || one.name.localeCompare(other.name, 'en', { numeric: true });
