// Answers three questions in sentences: are the hosts protected, is the cluster healthy, and has a change broken something?

/** @import {RuleUsage, Traffic} from '../api.js' */
/** @import {Page} from '../app.js' */
/** @import {Content, Icon} from '../dom.js' */

import { orError, query, revisions, traffic } from '../api.js';
import { code, h, icon, link, row, sheet, table } from '../dom.js';
import { DENIED, deniedTable, ends, isBroken, service, why } from '../flows.js';
import { ago, many, number, policyText, summary, time, who } from '../format.js';
import { hosts, roleText, state, voters } from '../frame.js';

const ROWS = 8;
const UNUSED_DAYS = 30;

/** @returns {Promise<Page>} */
export async function overview() {
  if (isNewCluster()) return { content: empty(), command: 'status --all' };
  /** @type {Promise<RuleUsage>} */
  const usage = query('ruleusages', { unusedSeconds: UNUSED_DAYS * 86400, limit: 3 });
  const [denied, history, unused] = await Promise.all([traffic([], { verdicts: DENIED, limit: ROWS }), orError(revisions(20)), orError(usage)]);
  const changes = history instanceof Error ? h('p.dim.lead', history.message) : table('.dense', 'Last changes', [], history.items.slice(0, 3).map(change));
  const content = [
    h('h1.hide', { tabindex: -1 }, 'Overview'),
    h('ul.answers', hostsAnswer(), clusterAnswer(), trafficAnswer(denied)),
    h(
      '.two',
      sheet('Hosts', link(['hosts'], 'All hosts'), hostsTable()),
      sheet('Denied in the last 15 minutes', link(['traffic'], 'All traffic'), deniedTable('Denied flows, new ones first', denied)),
      sheet('Last changes', link(['changes'], 'History'), changes),
      findings(unused),
    ),
  ];
  return { content, command: 'status --all' };
}

/** Whether nobody has begun to protect a host, and there is nothing else to show. */
function isNewCluster() {
  const { members, alarms } = state.cluster;
  return members.length > 0 && alarms.length === 0 && members.every(({ hostState }) => hostState?.protection === 'Open' && !hostState.gaps);
}

/**
 * @param {Icon} name
 * @param {string} title
 * @param {Content[]} text
 */
const answer = (name, title, ...text) => h('li', h('h2', icon(name), h('span', title)), h('p', text));

function hostsAnswer() {
  const all = hosts();
  const [first, ...others] = all.filter(host => host.icon !== 'ok');
  if (!first) return answer('ok', all.length === 1 ? 'The host is protected' : `All ${number(all.length)} hosts are protected`, 'Each has reported that it enforces its rules.');
  const title = `${number(all.length - others.length - 1)} of ${many(all.length, 'host')} protected`;
  const keeps = first.icon === 'none' ? ' It keeps its last rules without the cluster.' : '';
  return answer(
    'warn',
    title,
    link(['hosts', first.name], code(first.name)),
    ` is ${first.text}.${keeps}`,
    others.length > 0 && ` ${many(others.length, 'other')} too need a look.`,
  );
}

function clusterAnswer() {
  const { quorum, members, alarms } = state.cluster;
  if (!quorum) return answer('deny', 'Too few hosts answer', `${voters().long}. Hosts keep their rules; nothing can be changed.`);
  const leader = members.find(member => member.leader);
  const isWhole = alarms.length === 0 && members.every(member => member.role !== 'voter' || member.reachable);
  return answer(
    isWhole ? 'ok' : 'warn',
    isWhole ? 'The cluster is healthy' : 'The cluster works, but needs a look',
    `${voters().long}. `,
    leader && [code(leader.name), ' leads.'],
  );
}

/** @param {Traffic | Error} denied */
function trafficAnswer(denied) {
  if (denied instanceof Error) return answer('none', 'The traffic is not known', denied.message);
  const broken = denied.flows.filter(isBroken);
  if (broken.length === 0)
    return answer('ok', 'No change has broken a flow', `${many(denied.denied, 'packet')} denied in the last 15 minutes. No flow that has worked is denied now.`);
  return answer('warn', `${many(broken.length, 'flow')} stopped working`, ends(broken[0]), ` ${service(broken[0])} was answered before, and is denied now. `, why(broken[0]));
}

function hostsTable() {
  const all = hosts();
  const rows = all
    .slice(0, ROWS)
    .map(host =>
      row(
        h('.ico', icon(host.icon), h('span', link(['hosts', host.name], code(host.name)), h(host.icon === 'ok' ? 'span.hide' : '.dim', ` ${host.text}`))),
        roleText(host),
        h('td.nw', typeof host.reportedMs === 'number' ? ago(host.reportedMs / 1000) : 'none'),
        h('td.num', host.enforcedRevision ? String(host.enforcedRevision) : 'not known'),
      ),
    );
  return [
    table('.dense.hosts', 'Hosts, problems first', ['Host', 'Cluster', 'Report', '#Has change'], rows),
    all.length > ROWS && h('p.dim', many(all.length - ROWS, 'more host')),
  ];
}

/** @param {import('../api.js').Revision} revision */
function change(revision) {
  const { metadata, spec } = revision;
  return row(h('td.nw', link(['changes', metadata.name], { 'aria-label': `Change ${metadata.name}` }, metadata.name)), [
    code(summary(revision)),
    spec.reason && h('.clamp', spec.reason),
    h('.dim', `${who(spec)}, ${time(new Date(spec.time))}`),
  ]);
}

/** @param {RuleUsage | Error} unused */
function findings(unused) {
  const policies = unused instanceof Error ? [] : unused.policies.filter(policy => policy.silentHosts.length === 0);
  const rows = [
    ...state.cluster.alarms.slice(0, ROWS).map(alarm => row(alarm, link(['hosts'], 'Hosts'))),
    ...policies.map(({ name, command, endpoints }) =>
      row([code(command ?? policyText(name)), endpoints === 0 ? ' applies to no host' : ` has a rule without a match in ${UNUSED_DAYS} days`], link(['policies', name], 'Rule')),
    ),
  ];
  return rows.length > 0 && sheet('Worth a look', null, table('.dense.look', 'Worth a look', [], rows));
}

const empty = () =>
  h(
    '.empty',
    h('h1', { tabindex: -1 }, 'No host is protected yet'),
    h(
      'p',
      `The cluster has ${many(state.cluster.members.length, 'host')}, and all ports are open. `,
      link(['hosts'], 'Choose a host to protect'),
      ', or run this command. It closes all ports except those of SSH, HTTPS and the cluster:',
    ),
    h('pre', `appliance protect ${state.cluster.members[0].name} --allow https`),
  );
