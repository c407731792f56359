// Draws the texts of the node and of the terminal's views. Their commands are typed parts, so no code here searches for words.

/** @import {Entry} from './api.js' */
/** @import {Content} from './dom.js' */

import { code, h } from './dom.js';

/** @typedef {{text?: string, style?: string}} Part A part of a message, or a piece of a line in a view. */

/** @type {Record<string, string>} */
const CLASSES = { Faint: 'dim', Good: 't-ok', Bad: 't-deny' };

/**
 * A line of a view of the terminal. It can contain the text of a user, which stays as it is.
 * @param {Part[]} parts
 * @returns {Content}
 */
export const spans = parts => parts.map(({ text, style = '' }) => (style === 'Command' ? code(text) : style in CLASSES ? h(`span.${CLASSES[style]}`, text) : text));

/**
 * The first commands of a change.
 * @param {Pick<Entry, 'lines' | 'lineCount'>} entry
 * @returns {Content}
 */
export function summary({ lines, lineCount }, limit = 1) {
  const listed = lines.slice(0, limit).map((line, index) => [index > 0 && '; ', spans(line)]);

  return [listed, lineCount > listed.length && ` and ${lineCount - listed.length} more`];
}

/**
 * An error, a warning or a note. Its commands, and what it has in backticks, become code.
 * @param {string | Part[]} text
 * @returns {Content}
 */
export function message(text) {
  if (typeof text === 'string') return prose(text);

  // A pair of backticks can begin in one part and end in another one.
  const content = [];
  let sentences = '';
  for (const part of text) {
    if (part.style === 'Command') {
      content.push(prose(sentences), code(part.text));
      sentences = '';
    } else {
      sentences += part.text ?? '';
    }
  }
  return [content, prose(sentences)];
}

/**
 * A backtick without a partner belongs to a quoted value. Then it is not clear which of them are markup, so all of them stay.
 * @param {string} text
 */
function prose(text) {
  const pieces = text.split('`');

  return pieces.length % 2 === 0 ? text : pieces.map((piece, index) => (index % 2 ? code(piece) : piece));
}
