// Builds and updates elements. A text only becomes a text node, so no name or reason can inject markup.

/** @typedef {Node | string | number | boolean | null | undefined | Attributes | List} Content */
/** @typedef {{[index: number]: Content, length: number}} List An array; JSDoc has no recursive ones. */
/** @typedef {{[name: string]: string | number | boolean | null | undefined | ((event: Event) => unknown)}} Attributes */

const SVG = 'http://www.w3.org/2000/svg';
const HANDLERS = /** @type {const} */ (['onclick', 'oninput', 'onchange', 'onsubmit', 'ontoggle']);
const ICON_COLOURS = { ok: 't-ok', deny: 't-deny', trial: 't-trial', warn: 't-trial', staged: 't-staged', none: '', pass: '' };

/** @typedef {keyof typeof ICON_COLOURS} Icon */

/** @param {string} id */
export const byId = id => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * An element such as `td.num`. A plain object in the content has attributes, and handlers such as `onclick`.
 * @param {string} selector
 * @param {Content[]} content
 */
export function h(selector, ...content) {
  const [tag, ...classes] = selector.split('.');
  const element = document.createElement(tag || 'div');
  if (classes.length > 0) element.className = classes.join(' ');
  append(element, content);
  return element;
}

/**
 * @param {Element} element
 * @param {Content} content
 */
function append(element, content) {
  if (Array.isArray(content)) content.forEach(item => append(element, item));
  else if (content instanceof Node) element.append(content);
  else if (typeof content === 'string' || typeof content === 'number') element.append(String(content));
  else if (typeof content === 'object' && content !== null) {
    for (const [name, value] of Object.entries(content)) {
      if (typeof value === 'function') Object.assign(element, { [name]: value });
      else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, value === true ? '' : String(value));
    }
  }
}

/**
 * Gives an element new content. Elements that are still there stay, so the focus and typed text survive.
 * @param {Element} element
 * @param {Content} content
 */
export function update(element, content) {
  const focused = document.activeElement;
  updateChildren(element, h('', [content]));

  // The focus follows a control whose row has moved.
  const label = focused && !focused.isConnected && controlLabel(focused);
  const moved = label && element.querySelector(`[aria-label="${CSS.escape(label)}"]`);
  if (moved instanceof HTMLElement) moved.focus({ preventScroll: true });
}

/**
 * The label of a button or a link names its row. Reusing a focused control for another row would make Enter act on the wrong row.
 * @param {Node} node
 */
const controlLabel = node => (node instanceof Element && node.matches('a, button') ? node.getAttribute('aria-label') : null);

/**
 * @param {Element} old
 * @param {Element} wanted
 */
function updateChildren(old, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, index) => {
    const present = old.childNodes[index];
    if (!present) old.append(child);
    else if (present.nodeName !== child.nodeName || controlLabel(present) !== controlLabel(child)) present.replaceWith(child);
    else if (present instanceof Element && child instanceof Element) updateElement(present, child);
    else if (present.nodeValue !== child.nodeValue) present.nodeValue = child.nodeValue;
  });
  while (old.childNodes.length > children.length) old.lastChild?.remove();
}

/**
 * @param {Element} old
 * @param {Element} wanted
 */
function updateElement(old, wanted) {
  // The user decides whether details are open.
  for (const name of new Set([...old.getAttributeNames(), ...wanted.getAttributeNames()].filter(name => name !== 'open'))) {
    const value = wanted.getAttribute(name);
    if (value === null) old.removeAttribute(name);
    else if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (old instanceof HTMLElement && wanted instanceof HTMLElement) {
    HANDLERS.forEach(name => Object.assign(old, { [name]: wanted[name] }));
  }
  updateChildren(old, wanted);
}

/**
 * @param {string} tag
 * @param {Content[]} content
 */
export function svg(tag, ...content) {
  const element = document.createElementNS(SVG, tag);
  append(element, content);
  return element;
}

/** @param {Icon} name */
export const icon = name => svg('svg', { class: `i ${ICON_COLOURS[name]}`, 'aria-hidden': 'true' }, svg('use', { href: `#i-${name}` }));

/**
 * A browser would break the line inside of a flag, after a hyphen.
 * @param {Content} part
 */
const keepFlags = part => (typeof part === 'string' ? part.split(/(?<= )(--[a-z-]{1,16})/).map((text, index) => (index % 2 ? h('span.nw', text) : text)) : part);

/** @param {Content[]} content */
export const code = (...content) => h('code', content.map(keepFlags));

/**
 * The address of a view.
 * @param {(string | number)[]} path
 */
export const address = path => `#${path.map(encodeURIComponent).join('/')}`;

/**
 * @param {(string | number)[]} path
 * @param {Content[]} content
 */
export const link = (path, ...content) => h('a', { href: address(path) }, content);

/**
 * @param {string} label
 * @param {(event: Event) => unknown} onclick
 * @param {boolean} [disabled]
 */
export const button = (label, onclick, disabled) => h('button', { type: 'button', onclick, disabled }, label);

/**
 * The roles keep it a table for screen readers when a phone shows its rows as grids.
 * @param {Content[]} cells
 */
export function row(...cells) {
  const elements = cells.map(cell => (cell instanceof HTMLTableCellElement ? cell : h('td', [cell])));
  elements.forEach(cell => cell.setAttribute('role', 'cell'));
  return h('tr', { role: 'row' }, elements);
}

/**
 * @param {string} classes
 * @param {string} caption
 * @param {string[]} columns One that begins with `#` has numbers.
 * @param {Content[]} bodies
 */
export function table(classes, caption, columns, ...bodies) {
  /** @param {string} column */
  const heading = column => h(column.startsWith('#') ? 'th.num' : 'th', { role: 'columnheader', scope: 'col' }, column.replace('#', '') || h('span.hide', 'Actions'));
  return h(
    `table${classes}`,
    { role: 'table' },
    h('caption', h('span.hide', caption)),
    columns.length > 0 && h('thead', { role: 'rowgroup' }, h('tr', { role: 'row' }, columns.map(heading))),
    bodies.map(body => h('tbody', { role: 'rowgroup' }, [body])),
  );
}

/**
 * A box with a heading.
 * @param {Content} title
 * @param {Content} aside
 * @param {Content[]} content
 */
export const sheet = (title, aside, ...content) => h('section.sheet', h('header', h('h2', [title]), [aside]), content);

/**
 * A value with its title, for a `dl`.
 * @param {string} title
 * @param {Content[]} value
 */
export const fact = (title, ...value) => h('', h('dt', title), h('dd', value));

/**
 * One station on the path of a packet.
 * @param {string} classes
 * @param {Icon} name
 * @param {Content[]} content
 */
export const station = (classes, name, ...content) => h(`li${classes}`, h('span.node', icon(name)), content);

/**
 * Radio buttons side by side.
 * @param {string} name
 * @param {string} current
 * @param {[value: string, label: string][]} choices
 * @param {(value: string) => void} choose
 */
export const segments = (name, current, choices, choose) =>
  h(
    'fieldset.seg',
    h('legend.hide', name),
    choices.map(([value, label]) => h('label', h('input', { type: 'radio', name, checked: value === current, onchange: () => choose(value) }), label)),
  );

/**
 * @param {Event} event
 * @returns {string} The value of its field.
 */
const valueOf = event => /** @type {HTMLInputElement} */ (event.target).value;

/**
 * @param {string} name
 * @param {string} current
 * @param {[value: string, label: string][]} choices
 * @param {(value: string) => void} choose
 */
export const select = (name, current, choices, choose) =>
  h(
    'select',
    { name, onchange: event => choose(valueOf(event)) },
    choices.map(([value, label]) => h('option', { value, selected: value === current }, label)),
  );

/**
 * @param {string} placeholder
 * @param {string} value
 * @param {(value: string) => void} change
 */
export const search = (placeholder, value, change) =>
  h('input', { type: 'search', placeholder, 'aria-label': `Filter: ${placeholder}`, value, oninput: event => change(valueOf(event)) });

/**
 * The buttons below a long list.
 * @param {number} offset
 * @param {number} size
 * @param {number} total
 * @param {(offset: number) => void} go
 */
export const pages = (offset, size, total, go) =>
  total > size &&
  h(
    '.pages',
    button('Previous', () => go(Math.max(0, offset - size)), offset === 0),
    h('span.dim', `${offset + 1} to ${Math.min(total, offset + size)} of ${total}`),
    button('Next', () => go(offset + size), offset + size >= total),
  );
