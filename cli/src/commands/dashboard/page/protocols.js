// The names of protocols, as a trace takes them.

/** @type {Record<number, string>} */
export const PROTOCOLS = { 1: 'ICMP', 2: 'IGMP', 6: 'TCP', 17: 'UDP', 47: 'GRE', 50: 'ESP', 51: 'AH', 58: 'ICMPv6', 89: 'OSPF', 112: 'VRRP', 132: 'SCTP', 136: 'UDPLite' };
export const WITH_PORTS = ['TCP', 'UDP', 'SCTP', 'UDPLite'];

/**
 * @param {string} protocol
 * @param {string | number} port
 */
export function serviceText(protocol, port) {
  if (WITH_PORTS.includes(protocol)) return `${protocol} ${port}`;
  return protocol.startsWith('ICMP') ? `${protocol} type ${port}` : protocol;
}
