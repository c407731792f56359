// Whether a new connection would pass, and for each rule on its way why it does not match.

/** @import {Advice, Flow, Reference, Rule} from '../api.js' */
/** @import {Page} from '../app.js' */
/** @import {Content, Icon} from '../dom.js' */

import { orError, query, traffic } from '../api.js';
import { address, code, h, icon, link, select, station } from '../dom.js';
import { DENIED, allowButton, ends, passesNow, service, tracePath } from '../flows.js';
import { CHECK, decisionText, policyText, ruleText, shellWord, tierText } from '../format.js';
import { state } from '../frame.js';
import { PROTOCOLS, WITH_PORTS, serviceText } from '../protocols.js';

/** @typedef {{tier?: string, policy?: Reference, check?: string, rule?: number, action?: string, message?: string, revision?: number, author?: string, reason?: string, content?: Rule, text?: string, command?: string}} Step */
/** @typedef {{node: string, interface: string, direction: string, verdict: string, why?: string, decidedBy?: {index?: number}, advice?: Advice, steps: Step[]}} Half */
/** @typedef {{verdict?: string, halves: Half[], shown?: string[], notes: string[], remarks?: {kind: string, text: string}[], choices?: {from: string, to: string, via?: string, interface?: string, verdict: string}[]}} Answer */
/** @typedef {{from: string, to: string, protocol: string, port: string, policy: string, via: string, arriving: string}} Question */

/** The last steps of one endpoint that are drawn. */
const STEPS_MAX = 100;

/** The kinds of remarks that are a part of the verdict. */
const IN_VERDICT = ['Unprotected', 'ForeignDrop'];

/** @returns {Promise<Page>} */
export async function trace(from = '', to = '', protocol = 'TCP', port = '443', policy = 'now', via = '', arriving = '') {
  const question = { from, to, protocol, port, policy, via, arriving };
  const server = serverText(question);
  const way = (via && ` --via ${shellWord(via)}`) + (arriving && ` --interface ${shellWord(arriving)}`);
  const onTrial = policy === 'now' && state.trial !== undefined;
  /** @type {(trial: boolean) => Promise<Answer | Error>} */
  const ask = trial => orError(query('traces?lagging=true', { from, to: server, via: via || undefined, interface: arriving || undefined, trial, rules: true }));
  const isAsked = from !== '' && to !== '';
  const denied = (/** @type {object} */ filter) =>
    traffic([], { verdicts: DENIED, limit: 8, ...filter }).then(all => (all instanceof Error ? [] : all.flows.filter(flow => !passesNow(flow))));
  const own = /^[\d.]+$|:/.test(from)
    ? denied({ address: `${from}/${from.includes(':') ? 128 : 32}`, port: WITH_PORTS.includes(protocol) ? Number(port) : undefined, limit: 100 })
    : [];
  const [answer, stored, flows, ofClient] = await Promise.all([isAsked && ask(onTrial), isAsked && onTrial && ask(false), denied({}), own]);
  const flow = ofClient.find(known => address(tracePath(known).slice(0, 5)) === address(['trace', from, to, protocol, port]));
  const result = h(
    '',
    answer ? explain(question, answer, stored, flow) : verdict('none', 'Name a client and a server', h('p.dim', 'Each is a host of the cluster, an address, or a name in DNS.')),
  );
  return {
    content: h('.pair', form(question, flows), result),
    command: `trace --rules --from ${shellWord(from || 'CLIENT')} --to ${shellWord(to ? server : 'SERVER:PORT')}${way}${onTrial ? ' --trial' : ''}`,
    announcement: result.querySelector('h2')?.textContent ?? '',
  };
}

/** @param {Question} question */
function serverText({ to, protocol, port }) {
  const name = protocol.toLowerCase();
  if (WITH_PORTS.includes(protocol)) return `${to.includes(':') ? `[${to}]` : to}:${port}/${name}`;
  return protocol.startsWith('ICMP') ? `${to}/${name}:${port}` : `${to}/${name}`;
}

/**
 * @param {Question} question
 * @param {Flow[]} denied
 */
function form({ from, to, protocol, port, policy, via, arriving }, denied) {
  const go = () => {
    const fields = new FormData(/** @type {HTMLFormElement} */ (document.querySelector('form')));
    const read = (/** @type {string[]} */ names) => names.map(name => String(fields.get(name)).trim());
    const way = read(['via', 'arriving']);
    location.hash = address(['trace', ...read(['from', 'to', 'protocol', 'port', 'policy']), ...(way.some(Boolean) ? way : [])]);
  };
  const input = (/** @type {string} */ name, /** @type {string} */ value) => h('input.mono', { name, value, list: 'hosts', spellcheck: 'false', autocapitalize: 'off' });
  /** @type {[string, string][]} */
  const versions = state.trial
    ? [
        ['now', 'the trial'],
        ['stored', 'stored'],
      ]
    : [['now', 'now']];
  return h(
    'form.form',
    { onsubmit: event => (event.preventDefault(), go()) },
    h('h1', { tabindex: -1 }, 'Trace'),
    h('p.dim.only-wide', 'Would a new connection pass? It is calculated from the rules; no packet is sent.'),
    h('.halves', h('label', 'From', input('from', from)), h('label', 'To', input('to', to))),
    h(
      'datalist',
      { id: 'hosts' },
      state.cluster.members.map(({ name }) => h('option', { value: name })),
    ),
    h(
      '.halves.three',
      h(
        'label',
        'Protocol',
        select(
          'protocol',
          protocol,
          [...new Set([...Object.values(PROTOCOLS), protocol])].map(name => [name, name]),
          () => {},
        ),
      ),
      h('label', 'Port', h('input.mono', { name: 'port', value: port, inputmode: 'numeric' })),
      h('label', 'Rules', select('policy', policy, versions, go)),
    ),
    h(
      '.halves',
      h('label', 'Via (optional)', input('via', via)),
      h('label', 'Interface (optional)', h('input.mono', { name: 'arriving', value: arriving, spellcheck: 'false', autocapitalize: 'off' })),
    ),
    h('button', 'Trace'),
    denied.length > 0 &&
      h(
        '.only-wide',
        h('h2.lead', 'Recently denied'),
        h(
          'ul',
          [...new Map(denied.map(flow => [tracePath(flow).join(), flow])).values()].map(flow => h('li.lead', link(tracePath(flow), ends(flow), ` ${service(flow)}`))),
        ),
      ),
  );
}

/**
 * @param {Icon} name
 * @param {Content} title
 * @param {Content[]} text
 */
const verdict = (name, title, ...text) => h('.verdict', icon(name), h('', h('h2.big', [title]), text));

/**
 * The rest of a sentence that begins with the verdict.
 * @param {(Step & {why?: string}) | Flow} decision
 */
const because = decision => (decision.policy ? [' by ', code(decisionText(decision))] : `: ${decisionText(decision)}`);

/**
 * The step that has decided, if one has. An older node does not say which.
 * @param {Half} half
 * @returns {Step | undefined}
 */
function decidingStep({ steps, decidedBy }) {
  if (!decidedBy) return steps.filter(({ action }) => action === 'Allow' || action === 'Deny').at(-1);

  return decidedBy.index === undefined ? undefined : steps[decidedBy.index];
}

/** @param {Half} half */
const deciding = half => ({ ...decidingStep(half), why: half.why });

/** @param {Answer} answer */
const decidingHalf = ({ halves }) => halves.find(half => half.verdict === 'Deny') ?? halves.filter(decidingStep).at(-1) ?? halves.at(-1);

/**
 * @param {Advice | undefined} advice
 * @param {Flow | undefined} flow
 */
function remedy(advice, flow) {
  if (!advice) return flow?.remedy && h('p.remedy', 'To admit it:', code(flow.remedy));

  const commands = [advice, ...(advice.further ?? [])].map(({ command }) => code(`appliance ${command}`));
  return h('p.remedy', 'To admit it:', commands, flow && allowButton({ ...flow, advice }));
}

/**
 * @param {Question} question
 * @param {Answer | Error} answer
 * @param {Answer | Error | false} stored The answer without the trial.
 * @param {Flow | undefined} flow
 * @returns {Content}
 */
function explain({ from, to, protocol, port }, answer, stored, flow) {
  if (answer instanceof Error) return verdict('none', 'There is no answer', h('p', { role: 'alert' }, answer.message));
  // An older node sends only the notes.
  const texts = answer.remarks?.filter(({ kind }) => !IN_VERDICT.includes(kind)).map(({ text }) => text) ?? answer.notes;
  const notes = texts.map(note => h('p.dim.foot', `Note: ${note}`));
  if (!answer.verdict && !answer.choices) return [verdict('none', 'No host is known to be on the way'), notes];
  if (!answer.verdict) {
    const choices = answer.choices?.map(choice =>
      h('li', code(`${choice.from} → ${choice.to}`), choice.via && ` via ${choice.via}`, choice.interface && ` at ${choice.interface}`, `: ${choice.verdict}`),
    );
    return [verdict('none', 'It depends on the way', h('ul', choices)), notes];
  }
  const half = decidingHalf(answer);
  const [step, isAllowed] = [half && deciding(half), answer.verdict === 'Allow'];
  const isUnprotected = answer.remarks?.some(({ kind }) => kind === 'Unprotected');
  const cause = step ? because(step) : isUnprotected && ': no protected host is on the way';
  const dropped = answer.remarks?.flatMap(({ kind, text }) => (kind === 'ForeignDrop' ? [text] : [])).join('; ');
  const before = stored && !(stored instanceof Error) && stored.verdict !== answer.verdict && decidingHalf(stored);
  return [
    verdict(
      answer.shown || dropped ? 'warn' : isAllowed ? 'ok' : 'deny',
      dropped || [isAllowed ? 'Allowed' : 'Denied', cause],
      Boolean(dropped) && h('p', 'It is allowed', cause),
      h('p', flow ? ends(flow) : [code(from), h('span.arrow', ' → '), code(to)], ` ${serviceText(protocol, port)}, new connection`),
      step?.policy && step.revision && h('p.dim', `It was last changed in change ${step.revision} by ${step.author}${step.reason ? `: ${step.reason}` : '.'}`),
    ),
    answer.shown?.map(warning => h('p.callout', warning)),
    before &&
      state.trial &&
      h('p.callout', `${isAllowed ? 'Denied' : 'Allowed'} without the trial`, because(deciding(before)), '. ', link(['changes', state.trial.name], 'See the change')),
    flow?.verdict === 'WouldDeny' && h('p.callout', 'This is not enforced yet. Then it would be denied', because(flow), '.'),
    flow?.verdict === 'Deny' &&
      isAllowed &&
      !dropped &&
      h('p.callout', 'Its packets were denied', because(flow), '. A limit, an earlier rule or a ban by another program does not show here.'),
    (!isAllowed || flow?.verdict === 'WouldDeny') && remedy(half?.advice ?? flow?.advice, flow),
    h(
      '.stack',
      answer.halves.map(known => hop(known, known === half)),
    ),
    notes,
  ];
}

/**
 * @param {Half} half
 * @param {boolean} isOpen
 */
function hop(half, isOpen) {
  const [isAllowed, isIngress, omitted] = [half.verdict === 'Allow', half.direction === 'Ingress', Math.max(0, half.steps.length - STEPS_MAX)];
  const groups = runs(half.steps.slice(omitted), step => step.tier ?? step.check ?? 'profiles');
  const stations = groups.map((steps, index) => {
    const [{ tier, check }, isLast] = [steps[0], index === groups.length - 1];
    const title = tier
      ? tierText(tier)
      : check === CHECK.Failsafe
        ? 'Ports that always stay open'
        : check === CHECK.End
          ? 'Everything else'
          : (check ?? 'Blocks and other settings');
    const parts = runs(steps, step => step.policy?.name ?? '').map(policySteps);
    return station(isLast ? '.stop' : '', isLast ? (isAllowed ? 'ok' : 'deny') : 'pass', h('h3', title), parts);
  });
  const summary = [
    icon(isAllowed ? 'ok' : 'deny'),
    h('h2', isIngress ? ' Arrives at ' : ' Leaves ', code(half.node)),
    half.interface !== '*' && [isIngress ? ' on ' : ' by ', code(half.interface)],
    h('span.dim', isAllowed ? ', allowed' : ', denied', because(deciding(half))),
  ];
  return h('section.sheet.hop', h('details', { open: isOpen }, h('summary', summary), omitted > 0 && h('p.dim', `${omitted} earlier rules do not match.`), h('ol.path', stations)));
}

/**
 * @param {Step[]} steps Those of one policy, or a check.
 */
function policySteps(steps) {
  const [{ policy, command, check, message, action }] = steps;
  if (check === CHECK.EndOfTier || check === CHECK.End) return h('p', 'No rule allows it, so it is ', h('b', 'denied'), '.');
  if (check === CHECK.Failsafe || check === CHECK.Cluster) return h(action ? 'p' : 'p.dim', action ? 'No rule can close this port.' : 'The port is not one of them.');
  if (!policy) return h(action ? 'p' : 'p.dim', message);

  const rule = (/** @type {Step} */ step) => {
    const classes = step.action ? (step.action === 'Deny' ? '.hit' : '.hit.ok') : '';
    return h(
      `li${classes}`,
      h('span', step.rule),
      code(step.content ? ruleText(step.text, step.content) : step.action),
      h('span', step.action && step.rule ? 'matches' : step.message),
    );
  };
  return h('', link(['policies', policy.name], code(command ?? policyText(policy.name))), h('ol.rules', steps.map(rule)));
}

/**
 * Divides a list where the key changes.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => string} key
 */
function runs(items, key) {
  /** @type {T[][]} */
  const all = [];
  items.forEach((item, index) => (index > 0 && key(items[index - 1]) === key(item) ? all[all.length - 1].push(item) : all.push([item])));
  return all;
}
