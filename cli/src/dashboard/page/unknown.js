// Says what the page cannot know, and why. No view may show an empty list or a zero instead.

/** @import {Traffic} from './api.js' */

import { h, icon } from './dom.js';
import { hostReasons } from './format.js';
import { message } from './text.js';

/**
 * @param {string} statement Such as "The traffic is not known".
 * @param {string} why
 */
export const unknown = (statement, why) => h('p.unknown', icon('none'), h('span', h('b', `${statement}: `), message(why), why.endsWith('.') ? '' : '.'));

/** @param {Traffic} traffic */
export const isComplete = ({ unknown }) => Object.keys(unknown).length === 0;

/**
 * The note for traffic that is missing completely, or for some hosts.
 * @param {Traffic | Error} traffic
 */
export function unknownTraffic(traffic) {
  if (traffic instanceof Error) return unknown('The traffic is not known', traffic.message);

  return !isComplete(traffic) && unknown('Some traffic is not known', hostReasons(traffic.unknown));
}

/**
 * The end of a statement that is true only for the hosts that have answered.
 * @param {Traffic} traffic
 */
export const whereKnown = traffic => (isComplete(traffic) ? '' : ' on the hosts that answer');
