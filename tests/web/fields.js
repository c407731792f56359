// Checks without a browser that the form for rules knows each field in tests/data/rules.json. doors.js checks that each has an input.

const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');

const RULES = require('../data/rules.json');

const [table] = readFileSync('cli/src/dashboard/page/rule_form.js', 'utf8').match(/const FIELDS = \{[^}]*/);
const fields = RULES.flatMap(Object.values).flatMap(Object.keys);

for (const name of fields) assert.ok(table.includes(` ${name}:`), `FIELDS in rule_form.js lacks ${name}`);
