// The requests to `appliance dashboard`, which forwards them to a node, and the types of the responses.
// tests/web/responses.js compares these types with real responses.

/** @import {Part} from './text.js' */

import { hostReasons } from './format.js';

/** @typedef {{kind: string, namespace?: string | null, name: string}} Reference */
/** @typedef {Reference & {writer: 'command' | 'protect' | 'import' | 'block' | 'yaml'}} PolicyReference Only the name of one from YAML is for people. */
/** @typedef {{protection: string, gaps?: {kind: string, name?: string, message: string}[], trial?: string, policyMayBeOld?: boolean}} HostState */
/**
 * @typedef {{name: string, id: string, role: string, leader: boolean, reachable: boolean, restricted: boolean, api: string[], peer: string[], version?: string,
 *   enforcement?: string | null, enforcedRevision?: number | null, reportedMs?: number | null, lastContactMs?: number, certificateExpires?: string, hostState?: HostState}} Member
 */
/** @typedef {{quorum: boolean, revision?: number, policyRevision?: number, node: string, members: Member[], alarms: string[], alarmParts?: Part[][]}} Cluster */
/** @typedef {{metadata: {name: string, labels?: Record<string, string>}, spec: {node: string, interfaceName?: string}}} Endpoint */
/** @typedef {{metadata: {name: string, labels?: Record<string, string>}}} Node */
/** @typedef {{metadata: {name: string}, spec: {order?: number, defaultAction?: string}}} Tier */
/** @typedef {Record<string, unknown>} Rule */
/** @typedef {Record<string, string[] | string | boolean>} Spec The fields of a rule, also those that the page does not know. */
/** @typedef {Record<string, Spec>} RuleCommand Its only key is the verb. */
/** @typedef {{verdict: string, tier?: string, policy?: PolicyReference, rule?: number, check?: string, command?: string, why?: string, table?: string}} Decision Only another program has a `table`. */
/** @typedef {{kind: string, command: string, rule?: Spec, further?: {kind: string, command: string}[]}} Advice The connection needs the `further` commands too. */
/**
 * @typedef {Decision & {host: string, direction: string, source: string, destination: string, protocol: number, port: number,
 *   count: number, answered: number, open: number, perMinute: number[], firstSecondsAgo: number, lastSecondsAgo: number, answeredSecondsAgo?: number,
 *   allowedNow?: boolean, isScan: boolean, client?: string, server?: string, sourceName?: string, destinationName?: string, service?: string,
 *   advice?: Advice, view?: FlowView}} Flow `sourceName` and `destinationName` can be stored names, so they serve only to recognise a host.
 */
/** @typedef {{hosts: string[], isRouter: boolean, name?: string}} FlowEnd The host with an address, or the hosts behind its NAT router, or else its list or DNS name. */
/** @typedef {{client: FlowEnd, server: FlowEnd, isIntended: boolean, canBlock: boolean}} FlowView An older node does not send it. */
/** @typedef {{action: string, client: string, server: string, port: string, options: string}} Columns */
/**
 * @typedef {{flows: Flow[], moreFlows: number, scans: {count: number, addresses: number}, denied: number, sampled: number,
 *   omitted: number, seconds: number, hosts: number, unknown: Record<string, string>}} Traffic
 */
/** @typedef {{direction: string, number: number, rule: Rule, text?: string, unused: boolean, packets: number | null, lastSecondsAgo: number | null, watchedSeconds: number | null}} RuleUse */
/**
 * @typedef {PolicyReference & {tier: string, order: number | null, selector: string, selectorText?: string, command?: string | null, expires?: string | null, revision: number | null, author: string | null,
 *   endpoints: number, hosts: number, silentHosts: string[], rules: RuleUse[], commandSpec?: RuleCommand | null, title?: string, columns?: Columns, isOnTrial?: boolean}} Policy
 */
/** @typedef {{policies: Policy[], total: number, staged: number, tiers: Tier[]}} RuleUsage */
/**
 * A change in the words of `history`. `lineCount` includes the lines that a list leaves out.
 * @typedef {{name: string, time: string, author: string, person: string, reason: string, lines: Part[][], lineCount: number}} Entry
 */
/** @typedef {{kind: 'Equal' | 'Removed' | 'Added' | 'Omitted', text: string}} Line */
/**
 * `differences` has only what no command says. `objects` and `hosts` say what the change touches. `namedCauses` are the causes for
 * which a trial stops a connection on purpose.
 * @typedef {{entry: Entry, differences: {object: string, lines: Line[], moreLines: number}[], moreObjects: number, objects: string[], hosts: string[],
 *   namedCauses: string[]}} Change
 */
/** @typedef {{entries: Entry[], older: string}} History `older` is the token for the next page, or empty. */

const KEY = 'secret';

/** The dashboard responds within 45 seconds. Without a limit, one lost request, as in a broken SSH tunnel, would stop all updates. */
const REQUEST_TIMEOUT_MS = 50_000;

/** The dashboard returns this status on a timeout. The command keeps running. */
const GATEWAY_TIMEOUT = 504;

/** The server sends these statuses without a message if the head of a request is too long to read. */
const HEAD_TOO_LONG = [414, 431];

/** For this time, a view that is searched or sorted uses the same response. */
const REUSE_MS = 5000;

/** The actions that can change the rules. */
const WRITING_ACTIONS = ['run', 'enforce', 'keep', 'revert', 'remove'];

/** The query for hosts with their tables of access. */
export const WITH_ACCESS = 'exposures?view=true&access=true';

/** A response that is no success. */
export class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Moves the secret from the address, where it could be seen or bookmarked, into the storage of this tab. */
export async function takeSecret() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  const ticket = parameters.get('ticket');
  if (ticket === null && !parameters.has(KEY)) return;

  history.replaceState(null, '', '#overview');
  const secret = ticket === null ? parameters.get(KEY) : await redeem(ticket);
  if (secret) sessionStorage.setItem(KEY, secret);
}

/**
 * A browser that `appliance dashboard` has started gets a ticket instead of the secret.
 * @param {string} ticket
 */
async function redeem(ticket) {
  const response = await fetch('/ticket', { method: 'POST', headers: { 'appliance-secret': ticket } }).catch(() => undefined);

  return response?.ok ? response.text() : null;
}

/**
 * A GET, or with a body a POST.
 * @template T
 * @param {string} path
 * @param {object} [body]
 * @returns {Promise<T>}
 */
export async function request(path, body) {
  const headers = { 'appliance-secret': sessionStorage.getItem(KEY) ?? '' };
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
  const response = await fetch(path, { method: body ? 'POST' : 'GET', headers, signal, body: body && JSON.stringify(body) }).catch(throwLostConnection);

  const answer = await response.json().catch(() => (HEAD_TOO_LONG.includes(response.status) ? { message: 'the request is too large' } : throwLostConnection()));
  if (!response.ok) throw new Refusal(response.status, answer.message);
  return answer;
}

/**
 * Replaces the browser's own error, because words such as "Failed to fetch" name no cause.
 * @returns {never}
 */
function throwLostConnection() {
  throw new Error('`appliance dashboard` has ended, or the connection to it is lost');
}

/**
 * Runs the command behind a button. A failure is the `error` of the result.
 * @param {string} action
 * @param {object} body
 * @returns {Promise<import('./commands.js').Result>}
 */
export const act = (action, body) =>
  request(`/actions/${action}`, body).catch(error => {
    const isRefused = error instanceof Refusal && error.status !== GATEWAY_TIMEOUT;
    if (isRefused || !WRITING_ACTIONS.includes(action)) return { error: error.message };

    return { error: `${error.message}. The change may have been made, so look at “Changes” before you try again.` };
  });

/**
 * Creates an object of a kind that is not stored.
 * @template T
 * @param {string} plural
 * @param {object} spec
 * @returns {Promise<T>} Its status.
 */
export async function query(plural, spec) {
  /** @type {{status: T}} */
  const answer = await request(`/apis/appliance/v1/${plural}`, { spec });
  return answer.status;
}

/** @type {{key: string, time: number, status: unknown} | undefined} */
let lastList;

/**
 * Like `query`, for a list that the user can sort and search. A key press then needs no new request.
 * @template T
 * @param {string} plural
 * @param {object} spec
 * @param {number | undefined} revision That of the cluster.
 * @returns {Promise<T>}
 */
export async function queryList(plural, spec, revision) {
  const key = JSON.stringify([plural, spec, revision]);
  if (lastList?.key === key && performance.now() - lastList.time < REUSE_MS) return /** @type {T} */ (lastList.status);

  /** @type {T} */
  const status = await query(plural, spec);
  lastList = { key, time: performance.now(), status };
  return status;
}

/**
 * Waits for a part of a view. Its failure must not hide the other parts.
 * @template T
 * @param {Promise<T>} response
 * @returns {Promise<T | Error>}
 */
export const orError = response => response.catch(error => (error instanceof Error ? error : new Error(String(error))));

/**
 * The recent flows. If no host has answered, the result is an error instead of an empty list.
 * @param {string[]} hosts
 * @param {{verdicts: string[], limit: number, seconds?: number, scans?: boolean, address?: string, port?: number}} filter Without `seconds`, those of the last 15 minutes.
 * @returns {Promise<Traffic | Error>}
 */
export async function traffic(hosts, filter) {
  /** @type {Traffic | Error} */
  const answer = await orError(query('traffics?advice=true&view=true', { hosts, filter: { seconds: 900, ...filter } }));

  return answer instanceof Error || answer.hosts > 0 ? answer : new Error(hostReasons(answer.unknown));
}

/**
 * The newest changes that people have made. The response can have more than `limit`.
 * @param {number} limit
 * @param {string} [token] From the previous page.
 * @param {string} [search] Words that each change must have.
 * @returns {Promise<History | Error>}
 */
export const readHistory = (limit, token = '', search = '') => orError(request(`/history?${new URLSearchParams({ limit: String(limit), continue: token, search })}`));
