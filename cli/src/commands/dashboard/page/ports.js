// The ports and protocols of a host, to whom they are open, and what the host forwards. The node has decided all of it.

import { code, h, icon, row, sheet, table } from './dom.js';
import { some, time } from './format.js';
import { portText } from './protocols.js';

/** @typedef {{interface: string, partly?: boolean, onlyBroadcasts?: boolean, closedForNewClients?: boolean}} Opening */
/** @typedef {{protocol: number, port: number, process?: string, publishedAs?: number, forwardedAt?: string, redirectedTo?: number, isOpen: boolean, isOpenByGap?: boolean, audience?: string, openOn?: Opening[], cannotSend?: boolean}} Service */
/** @typedef {{ipVersions: number[], isClosed: boolean, guestBridges: string[], paths?: {from: string, to: string, isOpen: boolean, partly?: boolean}[]}} Forwarding */
/** @typedef {{rule: string, expires?: string, lacksIpv6Forwarding?: boolean}} Nat */
/** @typedef {{answered: boolean, nat?: Nat[], services: Service[], protocols?: Service[], forwarding?: Forwarding, clusterPorts: number[], followedNames?: Record<string, string[]>}} Ports */

const TITLE = 'Listening';
const FOLLOWED = 'Clients by name';

/** @param {Ports} ports */
export function portsSheet({ services, protocols = [], forwarding, clusterPorts }) {
  const rows = [...services, ...protocols].map(service =>
    row(
      h('td.nw', code(portText(service))),
      clusterPorts.includes(service.port) && service.protocol === 6 ? 'the cluster' : user(service),
      h('.ico', icon(service.isOpen ? 'ok' : 'deny'), h('span', service.isOpen ? `open to ${audience(service)}` : 'closed', service.isOpenByGap && ', until the problems are solved', broadcasts(service), service.cannotSend && '; cannot send')),
    ),
  );
  return sheet(TITLE, forwarding && h('span.dim', forwardingText(forwarding)), table('.dense', TITLE, ['Port', 'Used by', 'State'], rows));
}

/** @param {Ports} ports */
export function followedSheet({ followedNames = {} }) {
  const rows = Object.entries(followedNames).map(([name, addresses]) => row(h('td.nw', code(name)), addresses.length > 0 ? some(addresses) : 'none'));
  return rows.length > 0 && sheet(FOLLOWED, false, table('.dense', FOLLOWED, ['Name', 'Addresses'], rows));
}

/** @param {Ports} ports */
export function natSheet({ nat = [] }) {
  const item = (/** @type {Nat} */ { rule, expires, lacksIpv6Forwarding }) =>
    h('li', code(rule), expires && h('span.dim', `until ${time(new Date(expires))}`), lacksIpv6Forwarding && h('span.dim', '(no effect for IPv6, which the host does not forward)'));

  return nat.length > 0 && sheet('Port forwards and masquerading', false, h('ul.typed', nat.map(item)));
}

/** @param {Service} service */
function user({ process, publishedAs, forwardedAt, redirectedTo }) {
  if (forwardedAt) return `published at ${forwardedAt}`;
  if (redirectedTo) return `redirected to ${redirectedTo}`;
  return publishedAs ? 'published' : (process ?? '');
}

/** @param {Service} service */
function audience({ audience, openOn = [] }) {
  // An older node does not say to whom.
  if (!audience) return 'some or all clients';
  const interfaces = [...new Set(openOn.map(open => open.interface))].join(', ');
  const clients = openOn.every(open => open.partly) ? 'some clients' : 'all clients';
  if (audience === 'guests') return `${clients} among the guests on ${interfaces}`;
  return audience === 'interfaces' ? `${clients} on ${interfaces}` : clients;
}

/** @param {Service} service */
function broadcasts({ openOn = [] }) {
  const closed = openOn.filter(open => open.closedForNewClients).map(open => open.interface);
  if (closed.length > 0) return `; closed on ${some(closed)} for clients that have no address yet`;
  return openOn.length > 0 && openOn.every(open => open.onlyBroadcasts) && '; only broadcasts';
}

/** @param {Forwarding} forwarding */
function forwardingText({ ipVersions, isClosed, guestBridges, paths = [] }) {
  const exceptions = [...new Set(paths.filter(path => path.partly || path.isOpen === isClosed).map(({ from, to }) => `${from} to ${to}`))];
  const state = (isClosed ? 'closed' : 'open') + (exceptions.length > 0 ? `, except ${some(exceptions)}` : '');
  const guests = guestBridges.length > 0 ? `; guests on ${some(guestBridges)}` : '';
  return `Forwarding is ${ipVersions.length > 0 ? state : 'off'}${guests}`;
}
