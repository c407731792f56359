// The list of hosts, and for one of them what it denies and which policies a packet meets.

/** @import {Tier} from '../api.js' */
/** @import {Page} from '../app.js' */
/** @import {Content} from '../dom.js' */

import { orError, request, traffic } from '../api.js';
import { address, code, h, icon, link, pages, search, sheet, station } from '../dom.js';
import { DENIED, deniedTable } from '../flows.js';
import { ago, duration, many } from '../format.js';
import { hosts, state } from '../frame.js';

/** @typedef {{name: string, interfaces?: string[], reason?: string, ingressPolicies?: string[], egressPolicies?: string[], unlistedPolicies?: number, profiles?: string[]}} EndpointReport */
/** @typedef {{message?: string, endpoints?: EndpointReport[], settings?: {name: string, value: string}[], drift?: {lastRepair?: string, lastChange?: string}}} Report */

const PAGE = 100;
/** The endpoints of a host, and the policies of a tier, that are drawn. */
const DRAWN_MAX = 20;

const list = { text: '', offset: 0 };

/**
 * @param {string} [name]
 * @returns {Promise<Page>}
 */
export async function hostsView(name) {
  const all = hosts();
  const host = all.find(known => known.name === name) ?? all[0];
  const found = all.filter(known => known.name.includes(list.text.trim().toLowerCase()));
  const change = (/** @type {Partial<typeof list>} */ values) => (Object.assign(list, values), state.refresh());
  const item = (/** @type {typeof host} */ known) =>
    h('a', { href: address(['hosts', known.name]), 'aria-current': known === host && 'page' }, h('.ico', icon(known.icon), code(known.name)), h('.dim.in', `${known.role}, ${known.text}`));
  const picker = h(
    'nav.pick',
    { 'aria-label': 'Hosts' },
    h(name ? 'h2' : 'h1', { tabindex: -1 }, `${many(all.length, 'host')}, problems first`),
    all.length > DRAWN_MAX && search('Name', list.text, text => change({ text, offset: 0 })),
    h('', found.slice(list.offset, list.offset + PAGE).map(item)),
    pages(list.offset, PAGE, found.length, offset => change({ offset })),
  );
  const detail = h(name ? 'section' : 'section.only-wide', h('a.back', { href: '#hosts' }, '← Hosts'), h(name ? 'h1.big' : 'h2.big', { tabindex: -1 }, code(host.name)), await describe(host));
  return { content: h(name ? '.pair.has-detail' : '.pair', picker, detail), command: `status ${host.name}` };
}

/**
 * @param {ReturnType<typeof hosts>[number]} host
 * @returns {Promise<Content>}
 */
async function describe(host) {
  /** @type {[Promise<{status: Report}>, Promise<{items: Tier[]}>]} */
  const [reported, stored] = [request(`/apis/appliance/v1/nodereports/${host.name}`), request('/apis/projectcalico.org/v3/tiers?resourceVersion=0')];
  const [answer, tiers, denied] = await Promise.all([orError(reported), stored, host.reachable && traffic([host.name], { verdicts: DENIED, limit: 8 })]);
  const report = answer instanceof Error ? { message: `Its report is not known: ${answer.message}` } : answer.status;
  const fact = (/** @type {string} */ title, /** @type {string} */ value) => h('', h('dt', title), h('dd', value));
  const expires = host.certificateExpires && (Date.parse(host.certificateExpires) - Date.now()) / 1000;
  const keeps = host.icon === 'none' ? 'A host keeps its last policy without the cluster.' : (report.message ?? '');
  return [
    h('p', icon(host.icon), ` It is ${host.text}. ${keeps}`),
    h(
      'dl.facts',
      fact('In the cluster', `${host.leader ? 'leader' : host.role}${host.restricted ? ', restricted' : ''}`),
      fact('Last report', typeof host.reportedMs === 'number' ? ago(host.reportedMs / 1000) : 'none'),
      fact('Enforces', host.enforcedRevision ? `r${host.enforcedRevision}` : 'not known'),
      fact('Certificate', expires ? `valid for ${duration(Math.max(0, expires))}` : 'not known'),
      fact('Version', host.version ?? 'not known'),
    ),
    report.drift?.lastChange && h('p.callout', `Another program has changed the rules, and they were restored at ${report.drift.lastRepair}: ${report.drift.lastChange}`),
    h(
      '.stack',
      denied && sheet('Denied here now', link(['traffic'], 'All traffic'), deniedTable('Denied here now', denied)),
      report.endpoints?.slice(0, DRAWN_MAX).map(endpoint => endpointSheet(host.name, endpoint, report, tiers.items)),
    ),
  ];
}

/**
 * @param {string} host
 * @param {EndpointReport} endpoint
 * @param {Report} report
 * @param {Tier[]} tiers
 */
function endpointSheet(host, endpoint, report, tiers) {
  const labels = Object.entries(state.endpoints.get(host)?.find(stored => stored.metadata.name === endpoint.name)?.metadata.labels ?? {});
  const interfaces = endpoint.interfaces?.map(name => (name === '*' ? 'all interfaces' : name)).join(', ') || 'no interface';
  const failsafes = (/** @type {string} */ name) => report.settings?.find(setting => setting.name === name)?.value.replaceAll(':', ' ').replaceAll(',', ', ') || 'none';
  return sheet(
    [code(interfaces), ' ', h('code.dim', endpoint.name)],
    h('span.dim', labels.filter(([key]) => !key.startsWith('appliance/')).map(label => label.join('=')).join(', ')),
    endpoint.reason && h('p.callout', endpoint.reason),
    endpoint.unlistedPolicies ? h('p.dim', `${endpoint.unlistedPolicies} policies, too many to list`) : h(
      '.halves',
      h('', h('p.dim.lead', 'Ingress: packets that arrive'), path(failsafes('failsafeInboundHostPorts'), endpoint.ingressPolicies ?? [], endpoint.profiles ?? [], tiers)),
      h('', h('p.dim.lead', 'Egress: packets that leave'), path(failsafes('failsafeOutboundHostPorts'), endpoint.egressPolicies ?? [], endpoint.profiles ?? [], tiers)),
    ),
  );
}

/**
 * The way of a packet through the tiers.
 * @param {string} failsafes
 * @param {string[]} policies Each as `tier/name`, in their order.
 * @param {string[]} profiles
 * @param {Tier[]} tiers
 */
function path(failsafes, policies, profiles, tiers) {
  const used = [...new Set(policies.map(policy => policy.split('/')[0]))];
  const denying = used.findIndex(name => tiers.find(tier => tier.metadata.name === name)?.spec.defaultAction !== 'Pass');
  const reached = denying < 0 ? used : used.slice(0, denying + 1);
  const names = (/** @type {string} */ tier) => {
    const own = policies.filter(policy => policy.startsWith(`${tier}/`)).map(policy => policy.slice(tier.length + 1));
    return [own.slice(0, DRAWN_MAX).map(name => h('', link(['policies', name.split('/').at(-1) ?? ''], code(name)))), own.length > DRAWN_MAX && h('p.dim', `and ${own.length - DRAWN_MAX} more`)];
  };
  return h(
    'ol.path',
    station('', 'pass', h('h3', 'Failsafe ports, always open'), h('p.dim', failsafes)),
    reached.map((tier, index) => station('', 'pass', h('h3', 'Tier ', code(tier)), names(tier), index !== denying && h('p.dim', 'Other packets go on'))),
    denying < 0 && profiles.length > 0 && station('', 'pass', h('h3', 'Profiles'), h('p', code(profiles.join(', ')))),
    station('.stop', 'deny', h('h3', 'Everything else is denied'), used.length === 0 && h('p.dim', 'No policy selects this direction.')),
    used.slice(reached.length).map(tier => station('.off', 'warn', h('h3', 'Tier ', code(tier)), names(tier), h('p', 'Only a Pass rule leads here: tier ', code(used[denying]), ' denies first.'))),
  );
}
