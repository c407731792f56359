// The fields of the forms in the dialog, and the values that they complete.

/** @import {Command} from './commands.js' */
/** @import {Content} from './dom.js' */

import { propose, typedCommand } from './commands.js';
import { code, h } from './dom.js';
import { showDialog, state } from './frame.js';

/** @typedef {Record<string, string>} Values The text of each field by its name. A checked box has `on`. */

/**
 * @typedef {{title: string, values?: Values, fields: (values: Values) => Content, command: (values: Values) => Command,
 *   undo?: (values: Values) => string[], redrawnBy?: string}} Form
 */

/** The labels that hosts have, as `role=web`. */
export const labelChoices = () => [...new Set([...state.labels.values()].flatMap(labels => [...labels].map(label => label.join('='))))].sort();

/** What `--to` and `--at` take. */
export const hostChoices = () => ['all', ...labelChoices(), ...state.members.keys()];

/**
 * A field shows only examples that can be typed. What an empty field means is said below it, because those words are no valid value.
 * @param {Values} values
 * @param {string} name
 * @param {string} label
 * @param {{example?: string, ifEmpty?: string, choices?: string[], required?: boolean}} [options]
 */
export function field(values, name, label, { example, ifEmpty, choices, required } = {}) {
  const list = choices && `choices-${name}`;
  const note = ifEmpty && `note-${name}`;
  const attributes = { name, value: values[name] ?? '', placeholder: example && `such as ${example}`, list, required, 'aria-describedby': note };
  const options = choices?.map(value => h('option', { value }));

  return h(
    '',
    h('label', label, h('input.mono', attributes, { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' })),
    ifEmpty && h('small.dim', { id: note }, `If empty: ${ifEmpty}`),
    options && h('datalist', { id: list }, options),
  );
}

/** @param {Values} values */
export const lifetimeField = values => field(values, 'for', 'Ends after', { example: '2h', ifEmpty: 'it does not end' });

/** @type {(values: Values, name: string, label: string) => Content} */
export const checkbox = (values, name, label) => h('label.check', h('input', { type: 'checkbox', name, checked: name in values }), label);

/** @type {(values: Values, name: string, label: string, choices: [value: string, label: string][]) => Content} */
export const menu = (values, name, label, choices) =>
  h(
    'label',
    label,
    h(
      'select',
      { name },
      choices.map(([value, text]) => h('option', { value, selected: value === values[name] }, text)),
    ),
  );

/**
 * The values in a field with a list. Blanks separate them, unless they stand beside a comma. A field with only blanks hides its example, so
 * it does not count as omitted: it has one empty value, which the command refuses.
 * @param {string} [text]
 */
export const listValues = text =>
  text
    ? text
        .trim()
        .replace(/\s*,\s*/g, ',')
        .split(/\s+/)
    : [];

/** @type {(values: Values, name: string) => string[]} */
export const listFlags = (values, name) => listValues(values[name]).map(value => `--${name}=${value}`);

/** @type {(values: Values, name: string) => string[]} */
export const textFlag = (values, name) => (values[name] ? [`--${name}=${values[name].trim()}`] : []);

/** @type {(values: Values, name: string) => string[]} */
export const switchFlag = (values, name) => (name in values ? [`--${name}`] : []);

/** @param {HTMLFormElement} form */
export const valuesOf = form => Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));

/**
 * Shows a form for one command. Its next step is the preview.
 * @param {Form} form
 */
export function showForm(form) {
  const { title, values = {}, fields, command, undo, redrawnBy } = form;
  const line = code('appliance');
  const element = /** @type {HTMLFormElement} */ (h('form.form', { id: 'form' }, fields(values), h('p.remedy', line)));

  // The responses for two keys can arrive in the wrong order.
  let latest = values;
  const showCommand = async (/** @type {Values} */ typed) => {
    latest = typed;
    const text = await typedCommand(command(typed));
    if (typed === latest) line.textContent = text;
  };
  showCommand(valuesOf(element));

  element.oninput = event => {
    const typed = valuesOf(element);
    if (event.target instanceof HTMLSelectElement && event.target.name === redrawnBy) showForm({ ...form, values: typed });
    else showCommand(typed);
  };
  element.onsubmit = event => {
    event.preventDefault();
    const typed = valuesOf(element);
    propose({ title, command: command(typed), undo: undo?.(typed), back: () => showForm({ ...form, values: typed }) });
  };
  showDialog(title, element, h('button', { type: 'submit', form: 'form' }, 'Preview'));
}
