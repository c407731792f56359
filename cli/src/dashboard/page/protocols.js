// The names of protocols, as a trace takes them.

/** @type {Record<number, string>} */
export const PROTOCOLS = { 1: 'ICMP', 2: 'IGMP', 6: 'TCP', 17: 'UDP', 47: 'GRE', 50: 'ESP', 51: 'AH', 58: 'ICMPv6', 89: 'OSPF', 112: 'VRRP', 132: 'SCTP', 136: 'UDPLite' };
export const WITH_PORTS = ['TCP', 'UDP', 'SCTP', 'UDPLite'];

/**
 * @param {string} protocol
 * @param {string | number} port
 */
export function serviceText(protocol, port) {
  if (WITH_PORTS.includes(protocol)) return `${port}/${protocol.toLowerCase()}`;
  return protocol.startsWith('ICMP') ? `${protocol} type ${port}` : protocol;
}

/**
 * `443/tcp` or `gre`, as `allow` takes it.
 * @param {{protocol: number, port: number}} service
 */
export function portText({ protocol, port }) {
  const name = PROTOCOLS[protocol];
  if (!name) return `protocol ${protocol}`;
  return WITH_PORTS.includes(name) ? `${port}/${name.toLowerCase()}` : name.toLowerCase();
}
