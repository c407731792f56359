// The ports and protocols of a host, to whom they are open, and what the host forwards. The node has decided all of it.

import { code, h, row, sheet, table } from './dom.js';
import { service as name } from './flows.js';

/** @typedef {{interface: string, partly?: boolean}} Opening */
/** @typedef {{protocol: number, port: number, process?: string, publishedAs?: number, forwardedAt?: string, isOpen: boolean, audience?: string, openOn?: Opening[], cannotSend?: boolean}} Service */
/** @typedef {{ipVersions: number[], isClosed: boolean, guestBridges: string[]}} Forwarding */
/** @typedef {{answered: boolean, services: Service[], protocols?: Service[], forwarding?: Forwarding, natAddresses?: string[], relay?: string, namedBehindNat?: string[]}} Exposure */

const TITLE = 'Listening';

/** @param {Exposure} exposure */
export function portsSheet({ services, protocols = [], forwarding }) {
  const rows = [...services, ...protocols].map(service => row(code(name(service)), user(service), audience(service) + (service.cannotSend ? '; cannot send' : '')));
  return sheet(TITLE, forwarding && h('span.dim', forwardingText(forwarding)), table('', TITLE, ['Port', 'Used by', 'Open to'], rows));
}

/** @param {Service} service */
function user({ process, publishedAs, forwardedAt }) {
  if (forwardedAt) return `published at ${forwardedAt}`;
  return publishedAs ? 'published' : (process ?? '');
}

/** @param {Service} service */
function audience({ isOpen, audience, openOn = [] }) {
  if (!isOpen) return 'nobody';
  // An older node does not say to whom.
  if (!audience) return 'some or all clients';
  const interfaces = [...new Set(openOn.map(open => open.interface))].join(', ');
  const some = openOn.every(open => open.partly) ? ', some clients' : '';
  if (audience === 'guests') return `only guests on ${interfaces}${some}`;
  return audience === 'interfaces' ? `only ${interfaces}${some}` : `outside${some}`;
}

/** @param {Forwarding} forwarding */
function forwardingText({ ipVersions, isClosed, guestBridges }) {
  const state = isClosed ? 'closed' : 'open';
  const guests = guestBridges.length > 0 ? `; guests on ${guestBridges.join(', ')}` : '';
  return `Forwarding is ${ipVersions.length > 0 ? state : 'off'}${guests}`;
}
