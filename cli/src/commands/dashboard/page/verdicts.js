// The verdicts that a change of policy changes, as sentences such as "Closes 8080/tcp on web2".

import { some } from './format.js';

/**
 * An empty list stands for all values, and `!22` for all except 22.
 * @typedef {{verdict: string, direction: string, traffic: string, ipVersion: number | null, endpoints: string[], protocols: string[],
 *   ports: string[], sourcePorts: string[], from: string[], to: string[]}} VerdictChange
 */

/**
 * Changes that differ only in their ports become one sentence.
 * @param {VerdictChange[]} changes
 * @param {Map<string, string>} hosts The host of each stored endpoint.
 */
export function verdictTexts(changes, hosts) {
  /** @type {Map<string, {verb: string, services: string[], place: string}>} */
  const sentences = new Map();
  for (const change of changes) {
    const [verb, place] = [change.verdict === 'Allow' ? 'Opens' : 'Closes', placeText(change, hosts)];
    const sentence = sentences.get(verb + place) ?? { verb, services: [], place };
    sentence.services.push(serviceText(change));
    sentences.set(verb + place, sentence);
  }
  return [...sentences.values()].map(({ verb, services, place }) => `${verb} ${services.sort((one, other) => one.localeCompare(other, 'en', { numeric: true })).join('; ')} ${place}`);
}

/** @param {string[]} values */
const isNegated = values => values[0]?.startsWith('!');

/** @param {string[]} values */
const plain = values => some(values.map(value => value.replace('!', '')));

/**
 * @param {string} noun
 * @param {string[]} values
 */
const valuesText = (noun, values) => (isNegated(values) ? `all ${noun} except ${plain(values)}` : plain(values));

/** @param {VerdictChange} change */
function serviceText({ protocols, ports }) {
  if (protocols.length === 0 && ports.length === 0) return 'everything';
  const names = protocols.length === 0 ? 'all protocols' : valuesText('protocols', protocols);
  const noun = protocols[0]?.startsWith('icmp') ? 'types' : 'ports';
  if (ports.length === 0) return protocols.length === 1 && !isNegated(protocols) ? `all of ${names}` : names;
  if (isNegated(ports)) return `all ${names} ${noun} except ${plain(ports)}`;
  return noun === 'ports' && protocols.length === 1 && !isNegated(protocols) ? some(ports.map(port => `${port}/${names}`)) : `${names} ${noun} ${plain(ports)}`;
}

/**
 * @param {VerdictChange} change
 * @param {Map<string, string>} hosts
 */
function placeText({ direction, traffic, ipVersion, endpoints, sourcePorts, from, to }, hosts) {
  // The endpoint of a host that is protected only on trial is not stored. An interface can follow the name.
  const host = (/** @type {string} */ endpoint) => endpoint.replace(/^\S+/, name => hosts.get(name) ?? name.replace(/^protected-/, ''));
  const preposition = traffic === 'Forwarded' ? 'through' : direction === 'Egress' ? 'out of' : 'on';
  return [
    `${preposition} ${some([...new Set(endpoints.map(host))])}`,
    from.length > 0 && `from ${valuesText('addresses', from)}`,
    to.length > 0 && `to ${valuesText('addresses', to)}`,
    sourcePorts.length > 0 && `with the client ports or ICMP codes ${valuesText('values', sourcePorts)}`,
    ipVersion && from.length + to.length === 0 && `for IPv${ipVersion}`,
  ].filter(Boolean).join(' ');
}
