// Each rule once, as its command. The policies in YAML follow in their tiers, with the matches of each of their rules.

/** @import {Policy, RuleUsage, RuleUse, Tier} from '../api.js' */
/** @import {Page} from '../app.js' */

import { query } from '../api.js';
import { proposeButton } from '../commands.js';
import { code, h, icon, link, pages, row, search, segments, sheet, station, table } from '../dom.js';
import { ago, duration, hostReasons, isDefault, many, number, policyText, ruleText, time } from '../format.js';
import { runAction, silenceReason, state, writingButton } from '../frame.js';
import { addRule, changeRule } from '../rule_form.js';
import { unknown } from '../unknown.js';

const PAGE = 100;
const UNUSED_SECONDS = 30 * 86400;
/** The rules of one policy that are drawn. */
const RULES_MAX = 20;

const filter = { linked: '', text: '', show: '', offset: 0, hasTiers: false };

/** @param {Partial<typeof filter>} values */
const change = values => (Object.assign(filter, { offset: 0 }, values), state.refresh());

/** @returns {Promise<Page>} */
export async function policies(linked = '') {
  if (linked !== filter.linked) Object.assign(filter, { linked, text: linked, show: '', offset: 0 });
  const { text, show, offset, hasTiers } = filter;
  /** @type {RuleUsage} */
  const usage = await query('ruleusages', { text: text.trim(), offset, limit: PAGE, onlyStaged: show === 'staged', unusedSeconds: show === 'unused' ? UNUSED_SECONDS : undefined });

  const isCommand = (/** @type {Policy} */ policy) => !hasTiers && (Boolean(policy.command) || isDefault(policy.name));
  const commands = usage.policies.filter(isCommand).sort((one, other) => Number(isDefault(one.name)) - Number(isDefault(other.name)));
  const others = usage.policies.filter(policy => !isCommand(policy));

  const tiersBox = h('input', { type: 'checkbox', checked: hasTiers, onchange: () => change({ hasTiers: !hasTiers, offset }) });
  const content = [
    h('.title', h('h1', { tabindex: -1 }, 'Rules'), writingButton('Add a rule…', addRule)),
    h('p.dim', 'A protected host denies all that no rule allows, except SSH and the ports of the cluster. A deny wins over an allow.'),
    h(
      '.tools',
      search('Port, host, label or comment', text, value => change({ text: value })),
      segments(
        'Show',
        show,
        [
          ['', 'All'],
          ['unused', 'Unused'],
          ['staged', `Staged ${usage.staged}`],
        ],
        value => change({ show: value }),
      ),
      h('label.check', tiersBox, 'Show tiers and policy names'),
    ),
    unknownUse(usage.policies),
    h(
      '.stack',
      commands.length > 0 && h('.sheet', table('.cards.commands', 'Rules', ['Rule', 'Hosts', 'Author', 'Last use', ''], commands.map(commandRow))),
      others.length > 0 && sheet(hasTiers ? 'Policies' : 'Policies in YAML', h('span.dim', 'in the order in which a packet meets them'), inTiers(others, usage.tiers)),
      usage.policies.length === 0 && h('p.sheet', text || show ? 'No rule fits the filter.' : 'There is no rule yet.'),
    ),
    pages(offset, PAGE, usage.total, value => change({ offset: value })),
  ];
  return { content, command: { unused: 'unused', staged: 'get stagedglobalnetworkpolicies' }[show] ?? 'export' };
}

/** @param {Policy[]} listed */
function unknownUse(listed) {
  const reason = (/** @type {string} */ host) => {
    const member = state.members.get(host);
    if (!member) return 'is not in the cluster';
    if (!member.reachable) return silenceReason();
    return member.hostState?.protection === 'Observed' ? 'is only observed' : 'has sent no counts';
  };

  const hosts = [...new Set(listed.flatMap(policy => policy.silentHosts))];
  return hosts.length > 0 && unknown('The use of some rules is not known', hostReasons(Object.fromEntries(hosts.map(host => [host, reason(host)]))));
}

/** @param {Policy} policy */
function commandRow(policy) {
  const { name, title, command, commandSpec, expires, hosts, author } = policy;
  const rule = title ?? command ?? policyText(name);
  const [spec] = Object.values(commandSpec ?? {});
  const buttons = commandSpec && [
    writingButton('Change…', () => changeRule(commandSpec, expires), rule),
    proposeButton('Remove…', { title: 'Remove a rule', command: { rule: commandSpec, remove: true } }, rule),
  ];

  return row(
    h('td.long', code(rule), spec?.comment && h('.dim', spec.comment), expires && h('.dim', `until ${time(new Date(expires))}`)),
    h('td.nw', hosts > 0 ? many(hosts, 'host') : 'none protected'),
    author ?? '',
    h('td.nw', lastUse(policy)),
    h('.do', buttons),
  );
}

/**
 * One command can have several rules, for TCP and UDP or for IPv4 and IPv6.
 * @param {Policy} policy
 */
function lastUse({ rules, silentHosts }) {
  const matched = rules.flatMap(rule => rule.lastSecondsAgo ?? []);
  const watched = rules.flatMap(rule => rule.watchedSeconds ?? []);

  if (matched.length > 0) return ago(Math.min(...matched));
  if (silentHosts.length > 0) return h('span.dim', 'not known');
  return h('span.dim', watched.length > 0 ? `none in ${duration(Math.min(...watched))}` : 'none');
}

/**
 * @param {Policy[]} listed
 * @param {Tier[]} tiers
 */
function inTiers(listed, tiers) {
  const names = [...new Set(listed.map(policy => policy.tier))];

  return h(
    'ol.path',
    names.map(name => station('', 'pass', tierHeading(name, tiers), h('ol', listed.filter(policy => policy.tier === name).map(item)))),
  );
}

/**
 * @param {string} name
 * @param {Tier[]} tiers
 */
function tierHeading(name, tiers) {
  const spec = tiers.find(tier => tier.metadata.name === name)?.spec;
  const end = spec && `order ${spec.order === undefined ? 'last' : number(spec.order)}, then other packets ${spec.defaultAction === 'Pass' ? 'go on' : 'are denied'}`;
  return h('.tier', h('h3', 'Tier ', code(name)), h('span.dim', end ?? 'this tier does not exist'));
}

/** @param {Policy} policy */
function item(policy) {
  const { name, namespace, kind, rules } = policy;
  const fullName = namespace ? `${namespace}/${name}` : name;
  const isStaged = kind.startsWith('Staged');
  const shown = rules.filter(rule => filter.show !== 'unused' || rule.unused);
  const hosts = many(policy.hosts, 'host');
  const author = policy.author && h('span.dim.nw', `${policy.author}, change ${policy.revision}`);
  const rule = (/** @type {RuleUse} */ use) =>
    h('li', h('span', `${use.direction === 'Ingress' ? 'in' : 'out'} ${use.number}`), code(ruleText(use.text, use.rule)), isStaged ? [h('span'), h('span')] : matches(policy, use));
  return h(
    isStaged ? 'li.pol.staged' : 'li.pol',
    h('span.ord', policy.order === null || policy.command || isDefault(name) ? '' : number(policy.order)),
    h(
      '',
      h('h4.named', code(fullName), author),
      h(
        '.dim.sel',
        code(policy.selectorText || policy.selector || 'all()'),
        h('span', policy.endpoints === policy.hosts ? hosts : `${many(policy.endpoints, 'endpoint')}, ${hosts}`),
      ),
    ),
    h(
      '',
      h('ol.rules.counted', shown.slice(0, RULES_MAX).map(rule)),
      shown.length > RULES_MAX && h('p.dim.in', `and ${many(shown.length - RULES_MAX, 'more rule')}`),
      isStaged &&
        h(
          'p.would',
          icon('staged'),
          h('span', h('b.t-staged', 'Staged: counted, not enforced. '), link(['traffic', 'staged'], 'Show what it would deny')),
          writingButton('Enforce on trial', () => runAction('enforce', { name, namespace }), fullName),
        ),
    ),
  );
}

/**
 * The rules of a silent or observed host are not unused, but not known.
 * @param {Policy} policy
 * @param {RuleUse} use
 */
function matches({ silentHosts }, { packets, unused, lastSecondsAgo, watchedSeconds }) {
  if (silentHosts.length > 0 && (unused || !packets)) return [h('span.num', h('span.dim', 'not known')), h('span', 'a host has no data')];
  if (watchedSeconds === null) return [h('span.num', h('b.t-trial', 'unused')), h('span', 'on no host')];
  if (unused) return [h('span.num', h('b.t-trial', 'unused')), h('span', `for ${duration(lastSecondsAgo ?? watchedSeconds)}`)];
  return [
    h('span.num', silentHosts.length > 0 && '≥ ', many(packets ?? 0, 'match', 'matches')),
    h('span', lastSecondsAgo === null ? `none in ${duration(watchedSeconds)}` : ago(lastSecondsAgo)),
  ];
}
