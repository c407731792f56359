// Manages a new cluster by clicks alone, with real packets after each step. The tests share the cluster, and run in this order.

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { after, afterEach, before, describe, it } = require('node:test');

const { checkLooks, close, closeAll, finishTest, open, setLook, show, waitForCommand } = require('./browser.js');
const { Cluster, HOSTS, eventually } = require('./cluster.js');

let cluster, url, page;

const sees = (text, where = page) => where.getByText(text).locator('visible=true').first().waitFor();
const click = (name, where = page) => where.getByRole('button', { name, exact: true }).first().click();
const dialog = () => page.getByRole('dialog');
const tableRow = (table, name) => page.getByRole('table', { name: table }).getByRole('row', { name }).first().waitFor();
const expectOpen = (from, to, port, isOpen) => eventually(`${from} to ${to}:${port} to be ${isOpen ? 'open' : 'closed'}`, async () => (await cluster.reaches(from, to, port)) === isOpen);

/** Waits for the view, because the one before it can have fields with the same names. */
async function go(view, where = page) {
  const link = where.getByRole('navigation', { name: 'Views' }).getByRole('link', { name: view });
  await link.click();
  await link.and(where.locator('[aria-current]')).waitFor();
}

/** Presses Enter on a button. Playwright's `press` does not wait until the button is enabled and uncovered, so a dry run of a click comes first. */
async function press(name, where = page) {
  const button = where.getByRole('button', { name, exact: true });
  await button.click({ trial: true });
  await button.press('Enter');
}

/** Fills the open form, and asks for its preview. */
async function preview(fields) {
  for (const [label, text] of Object.entries(fields)) await dialog().getByLabel(label, { exact: true }).fill(text);
  await click('Preview');
}

async function save(label = 'Save') {
  await click(label, dialog());
  await dialog().waitFor({ state: 'hidden' });
}

/** Saves the removal of a rule in a second tab, and returns the tab. `intercept` gets the request. */
async function removeInOtherTab(rule, intercept) {
  const tab = await open(url, tab => tab.route('**/actions/run', intercept));
  await go('Rules', tab);
  await click(`Remove… ${rule}`, tab);
  await click('Save', tab);
  return tab;
}

describe('changes on the page', () => {
  before(async () => {
    cluster = await Cluster.form();
    url = await cluster.dashboard();
    page = await open(url);
  });

  after(async () => {
    await closeAll();
    cluster?.stop();
  });

  afterEach(() => finishTest(page));

  it('lets a viewer change nothing', async () => {
    const viewer = await open(await cluster.dashboard('viewer'));
    for (const view of ['Hosts', 'Rules', 'Blocks']) {
      await go(view, viewer);
      await viewer.getByRole('heading', { name: view, exact: true }).waitFor();
      assert.equal(await viewer.locator('main button.writes:visible').count(), 0, view);
    }

    // The node refuses what the hidden buttons would send.
    const revision = () => cluster.ctl('export');
    const before = revision();
    const act = (action, body) => viewer.evaluate(async ([action, body]) => (await import('/api.js')).act(action, body), [action, body]);
    const rules = [{ allow: { ports: ['5432/tcp'], to: ['db1'] } }, { portForward: { ports: ['81'], to: [':80'], at: ['db1'] } }];
    const lines = ['protect db1', 'label db1 role=db', 'block 203.0.113.9'];
    for (const command of [...rules.map(rule => ({ rule })), ...lines.map(line => ({ words: line.split(' ') }))]) {
      assert.ok((await act('words', { command })).words, JSON.stringify(command));
      for (const trial of [false, true]) assert.ok((await act('run', { command, trial })).error, JSON.stringify(command));
    }
    assert.ok((await act('token', { words: [] })).error);
    assert.ok((await act('remove', { name: 'db1' })).error);
    assert.equal(revision(), before);
    await close(viewer);
  });

  it('protects and labels three hosts', async () => {
    await page.getByRole('link', { name: 'Choose a host to protect' }).click();
    await tableRow('Hosts', /db1 not protected 10\.0\.1\.21 all ports/);

    await click('Protect… db1');
    await checkLooks('form of protect', page);
    await preview({});
    await tableRow('db1 after this change', /5432\/tcp .*anyone nobody/);
    assert.doesNotMatch(await dialog().innerText(), /Will be closed/);
    await checkLooks('preview of protect', page);
    assert.ok(await cluster.reaches('laptop', 'db1', 5432));
    await save();
    await expectOpen('laptop', 'db1', 5432, false);
    assert.ok(await cluster.reaches('laptop', 'db1', 22));

    await click('Labels… of db1');
    await preview({ 'Add or change one label': 'role=db' });
    await save();
    for (const host of ['web1', 'web2']) {
      await click(`Protect… ${host}`);
      await preview({ Labels: 'role=web', 'Ports that stay open for everybody': 'https' });
      await save();
      await expectOpen('internet', host, 9100, false);
      assert.ok(await cluster.reaches('internet', host, 443));
    }
    await tableRow('Hosts', /db1 protected 10\.0\.1\.21 role=db 22 - /);
  });

  it('searches and sorts the hosts', async () => {
    const names = async expected => eventually(expected, async () => (await page.locator('.fleet tbody td:first-child').allInnerTexts()).join() === expected);
    await click('Address');
    await names('web1,web2,db1');
    await click('Address');
    await names('db1,web2,web1');
    await page.getByRole('searchbox').fill('role=web');
    await names('web2,web1');
    await page.getByRole('searchbox').fill('');
  });

  it('opens the database for the web servers', async () => {
    await go('Rules');
    await click('Add a rule…');
    const choices = await dialog().locator('datalist option').evaluateAll(options => options.map(option => option.value));
    for (const choice of ['postgresql', 'role=web', 'db1']) assert.ok(choices.includes(choice), choice);

    await preview({ 'Port or service': 'postgrsql', From: 'role=web', To: 'role=db', Comment: "<b>the shop's orders</b>" });
    await dialog().getByRole('alert').waitFor();
    await click('Back');
    await dialog().getByText('More options').click();
    await checkLooks('form of a rule', page);
    await preview({ 'Port or service': 'postgresql' });
    await sees('appliance allow postgresql --from role=web --to role=db');
    await sees(/^Would allow 5432\/tcp from role=web to role=db$/);
    await tableRow('db1 after this change', /5432\/tcp .*nobody role=web \(2 hosts\)/);
    await save();

    await expectOpen('web1', 'db1', 5432, true);
    assert.equal(await cluster.reaches('laptop', 'db1', 5432), false);
    await tableRow('Rules', /^allow role=web role=db 5432\/tcp <b>the shop's orders<\/b> root/);
    const text = await page.locator('main').innerText();
    assert.equal(text.match(/5432/g).length, 1);
    assert.doesNotMatch(text, /order |Tier|allow-/);
  });

  it('accepts the examples that its fields show', async () => {
    const forms = [['Rules', 'Add a rule…', ['ports', 'from', 'to', 'for', 'limit']], ['Blocks', 'Block an address…', ['address', 'for']]];
    for (const [view, opener, names] of forms) {
      await go(view);
      await click(opener);
      const hints = await dialog().locator('[placeholder]').evaluateAll(inputs => inputs.map(input => [input.name, input.placeholder]));
      for (const [name, hint] of hints) {
        assert.match(hint, /^such as /);
        if (names.includes(name)) await dialog().locator(`[name=${name}]`).evaluate((input, text) => (input.value = text), hint.replace('such as ', ''));
      }
      await sees('If empty: it does not end', dialog());

      await click('Preview');
      await sees(/--for 2h/, dialog());
      await dialog().getByRole('button', { name: 'Save' }).waitFor();
      await click('Cancel');
    }
    await go('Rules');
  });

  it('changes a rule in one step, which one click undoes', async () => {
    await click('Change… allow 5432/tcp --from role=web --to role=db');
    await preview({ From: 'web2', Comment: '' });
    await tableRow('db1 after this change', /5432\/tcp .*role=web \(2 hosts\) web2/);
    await save();
    await expectOpen('web1', 'db1', 5432, false);
    assert.ok(await cluster.reaches('web2', 'db1', 5432));
    await page.locator('.note.saved .t-ok').waitFor();
    await checkLooks('saved change', page);

    await click('Undo');
    await sees(/^appliance undo \d+$/, page.getByRole('region', { name: 'Last change' }));
    await expectOpen('web1', 'db1', 5432, true);
    assert.deepEqual(cluster.ctl('export').match(/allow 5432.*/g), ["allow 5432/tcp --from role=web --to role=db --comment '<b>the shop'\\''s orders</b>'"]);
  });

  it('adds, changes and removes a port forward with the keyboard', async () => {
    await press('Add a rule…');
    await page.keyboard.type('F');
    for (const text of ['81/tcp', ':9100', 'web2']) {
      await page.keyboard.press('Tab');
      await page.keyboard.type(text);
    }
    await page.keyboard.press('Enter');
    await press('Save', dialog());
    await expectOpen('laptop', 'web2', 81, true);

    await click('Change… port-forward 81/tcp --to :9100 --at web2');
    await preview({ Target: ':9101' });
    await save();
    await expectOpen('laptop', 'web2', 81, false);

    await click('Remove… port-forward 81/tcp --to :9101 --at web2');
    await save();
    assert.doesNotMatch(cluster.ctl('export'), /port-forward/);
  });

  it('never gives a focused button to another rule when the rows move', async () => {
    cluster.ctl('allow 7402/tcp --to db1');
    const remove = page.getByRole('button', { name: 'Remove… allow 7402/tcp --to db1' });
    await remove.click({ trial: true });
    await remove.focus();

    cluster.ctl('allow 7401/tcp --to db1');
    await tableRow('Rules', /^allow anyone db1 7401\/tcp/);
    assert.equal(await page.evaluate(() => document.activeElement.ariaLabel), 'Remove… allow 7402/tcp --to db1');

    cluster.ctl('allow 7403/tcp --to db1');
    cluster.ctl('allow 7402/tcp --to db1 --remove');
    await remove.waitFor({ state: 'detached' });
    assert.equal(await page.locator('button:focus').count(), 0);
  });

  it('keeps a new form open when an earlier save finishes', async () => {
    const held = [];
    const tab = await removeInOtherTab('allow 7401/tcp --to db1', route => held.push(route));
    await click('Close', tab);
    await click('Add a rule…', tab);

    const request = await eventually('the request', () => held[0]);
    await request.continue();
    await tab.locator('[aria-label="Last change"]').waitFor();
    assert.ok(await tab.getByLabel('Port or service').isVisible());
    await close(tab);
  });

  it('says that a change without a response may have been made', async () => {
    const tab = await removeInOtherTab('allow 7403/tcp --to db1', route => route.fetch().then(() => route.abort()));

    assert.match(await tab.getByRole('dialog').getByRole('alert').innerText(), /The change may have been made/);
    assert.doesNotMatch(cluster.ctl('export'), /7403/);
    await close(tab);
  });

  it('blocks an address from its traffic, says why, and unblocks it', async () => {
    await go('Traffic');
    await page.getByRole('combobox', { name: 'Last' }).selectOption({ label: 'hour' });
    await waitForCommand(page, '--since 60m');
    await click(/^Block… the source of 10\.0\.9\.7 /);
    await preview({ Reason: 'guesses passwords' });
    await save();
    await expectOpen('laptop', 'web1', 443, false);

    await go('Blocks');
    await page.getByRole('searchbox', { name: 'Address', exact: true }).fill('10.0.9');
    await click('Is it blocked?');
    await sees('10.0.9 is not an IP address.');
    await page.getByRole('searchbox', { name: 'Address', exact: true }).fill('10.0.9.7');
    await click('Is it blocked?');
    await tableRow('Causes', /10\.0\.9\.7 has a block by root in change \d+.*guesses passwords/);
    await click('Unblock… 10.0.9.7');
    await save();
    await expectOpen('laptop', 'web1', 443, true);
    await sees('10.0.9.7 is not blocked');

    await click('Block an address…');
    await preview({ 'Address or network': HOSTS.web2 });
    await dialog().getByRole('alert').waitFor();
    await click('Cancel');
  });

  it('names the only host of a block, and offers to block the address on all hosts', async () => {
    const metadata = { name: 'of-db1', labels: { 'appliance/block': 'true' }, annotations: { 'appliance/only-on': 'db1' } };
    const block = { apiVersion: 'projectcalico.org/v3', kind: 'GlobalNetworkSet', metadata, spec: { nets: ['192.0.2.77'] } };
    cluster.ctl('apply -f -', { input: JSON.stringify(block) });

    await page.getByRole('searchbox', { name: 'Address', exact: true }).fill('192.0.2.77');
    await click('Is it blocked?');
    await tableRow('Causes', /has a block, only on db1/);
    await tableRow('Blocks', /^192\.0\.2\.77 db1 /);
    await click('Block… 192.0.2.77');
    await click('Cancel');
    cluster.ctl('unblock 192.0.2.77');
  });

  it('removes a rule, and finds that change in the history', async () => {
    await go('Rules');
    await click('Remove… allow 443/tcp --to web2');
    await tableRow('web2 after this change', /443\/tcp .*anyone nobody/);
    await save();
    await expectOpen('internet', 'web2', 443, false);

    await go('Changes');
    await page.getByRole('searchbox').fill('PASSWORDS');
    await eventually('one change', async () => (await page.locator('.pick a').allInnerTexts()).map(text => text.split('\n')[0]).join() === 'block 10.0.9.7');
  });

  it('tries a change that narrows SSH, and says beforehand how to keep it', async () => {
    cluster.ctl('protect db1 --yes --ssh-from 10.0.2.0/24');
    cluster.ctl('allow ssh --from role=web --to db1 --wait');
    await go('Rules');
    await click('Remove… allow 22/tcp --from role=web --to db1');
    await sees('fewer clients can reach SSH on db1');
    await sees('sudo appliance trial confirm', dialog());
    await checkLooks('preview of a trial', page);
    await save('Start the trial');
    await expectOpen('web1', 'db1', 22, false);
    await sees(/^sudo appliance trial confirm t-/);
    await click(/^Revert now/);
    await expectOpen('web1', 'db1', 22, true);

    // A label can do the same.
    await setLook(page, { width: 1280, colorScheme: 'light' });
    await go('Hosts');
    await click('Labels… of web2');
    await click('Remove… role=web');
    await sees('fewer clients can reach SSH on db1');
    await tableRow('db1 after this change', /22\/tcp .*\(2 hosts\).*\(1 host\)/);
    assert.doesNotMatch(await dialog().innerText(), /also closes/);
    assert.equal(await dialog().locator('.t-ok').count(), 0);
    await click('Cancel');
  });

  it('names the table of another program that drops an allowed port', async () => {
    const nft = line => execFileSync('ip', ['netns', 'exec', 'web2', 'nft', line]);
    cluster.ctl('allow 9200/tcp --to web2 --wait');
    nft('table inet old { chain input { type filter hook input priority 0; tcp dport 9200 drop; }; }');
    await eventually('the problem', async () => !(await cluster.reaches('laptop', 'web2', 9200)) && cluster.ctl('status web2').includes('another program drops'));

    await show(page, 'hosts/web2');
    await tableRow('Who can reach what', /^9200\/tcp .*anyone .*but another program drops/);
    const flow = page.getByRole('table', { name: 'Denied flows' }).getByRole('row', { name: /inet old input, handle/ });
    await flow.waitFor();
    assert.equal(await flow.getByRole('button', { name: /^Allow/ }).count(), 0);

    await flow.getByRole('link', { name: /^Why/ }).click();
    await page.getByRole('heading', { name: /^web2 allows the connection, but another program drops it/ }).waitFor();
    nft('delete table inet old');
  });

  it('shows no tick for a change that a silent host lacks', async () => {
    await go('Rules');
    await cluster.without(['db1'], async () => {
      await eventually('a leader other than db1', () => cluster.run(['get', 'nodes']).status === 0);
      await click('Add a rule…');
      await preview({ 'Port or service': '873/tcp', To: 'db1' });
      await sees(/^Unknown: /, dialog());
      await save();

      const notice = page.getByRole('region', { name: 'Last change' });
      await sees('Saved, but not in force on all hosts', notice);
      await sees(/^db1 /, notice);
      assert.equal(await notice.locator('.t-ok').count(), 0);

      await show(page, 'trace/10.0.9.7/db1/TCP/873');
      await page.locator('main .callout', { hasText: 'db1' }).waitFor();
    });
    await click('Dismiss');
  });

  it('gives the command for a new host', async () => {
    await go('Hosts');
    await click('Add a host…');
    await dialog().getByLabel(/^Restricted/).check();
    await click('Get the command');
    await sees(/appliance join 10\.0\.1\.11:6443 --token at1\./);
    await click('Close');
    assert.match(cluster.ctl('token list -o json'), /"restricted": true/);
  });

  it('changes the SSH clients of a host, on trial if some lose access', async () => {
    await show(page, 'hosts/db1');
    await click('SSH clients… of db1');
    assert.equal(await dialog().getByLabel('SSH only from').inputValue(), '10.0.2.0/24');
    await checkLooks('form of the SSH clients', page);
    await preview({ 'SSH only from': ' ' });
    await dialog().getByRole('alert').waitFor();

    await click('Back');
    await preview({ 'SSH only from': '10.0.2.0/24 10.0.9.0/24' });
    await tableRow('db1 after this change', /22\/tcp .*10\.0\.9\.0\/24/);
    assert.equal(await cluster.reaches('laptop', 'db1', 22), false);
    await save();
    await expectOpen('laptop', 'db1', 22, true);

    await click('SSH clients… of db1');
    await preview({ 'SSH only from': '10.0.9.0/24' });
    await sees('fewer clients can reach SSH on db1');
    await save('Start the trial');
    await expectOpen('backup', 'db1', 22, false);
    await click(/^Revert now/);
    await expectOpen('backup', 'db1', 22, true);
    assert.match(cluster.ctl('export'), /protect db1 --label role=db --ssh-from 10\.0\.2\.0\/24,10\.0\.9\.0\/24$/m);
  });

  it('does not remove a host with one click if that takes SSH from a client', async () => {
    await show(page, 'hosts/web2');
    await click('Remove… web2');
    await click('Preview');
    await sees(/needs a trial, because .*SSH on db1/, dialog());

    await dialog().getByLabel('Type web2').fill('web1');
    await click('Remove');
    await dialog().locator('input:invalid').waitFor();
    assert.match(cluster.ctl('member list'), /web2/);
    await page.keyboard.press('Escape');
  });

  it('unprotects a host after its plan, whose warnings show commands as code', async () => {
    cluster.ctl('allow ssh --from role=web --to db1 --remove --wait');
    await show(page, 'hosts/web2');
    await click('Unprotect… web2');
    await tableRow('web2 after this change', /9100\/tcp .*nobody anyone/);
    await tableRow('db1 after this change', /5432\/tcp .*role=web \(2 hosts\) role=web \(1 host\)/);

    await dialog().getByText('This closes more than the command names').click();
    await dialog().locator('details code', { hasText: /^appliance undo$/ }).waitFor();
    assert.doesNotMatch(await dialog().innerText(), /`|appliance ctl/);
    assert.equal(await cluster.reaches('laptop', 'web2', 9100), false);
    await save();
    await expectOpen('laptop', 'web2', 9100, true);
    await sees('It is not protected');
    assert.equal(await page.getByRole('button', { name: /^(Unprotect|SSH clients)/ }).count(), 0);

    // The host still has the label, so the trace must name the real cause.
    await show(page, 'trace/web2/db1/TCP/5432');
    await page.locator('.verdict').getByText(/web2 .*not protected/).waitFor();
    assert.doesNotMatch(await page.locator('.verdict').innerText(), /not one of its clients/);

    await show(page, 'hosts/web2');
    await click('Undo');
    await expectOpen('laptop', 'web2', 9100, false);
    await expectOpen('web2', 'db1', 5432, true);
  });

  it('offers no SSH clients for an observed host, because that command would close it', async () => {
    cluster.ctl('protect web2 --observe --yes --wait');
    await sees('It is only observed');

    await page.getByRole('button', { name: 'Unprotect… web2' }).waitFor();
    assert.equal(await page.getByRole('button', { name: /^SSH clients/ }).count(), 0);
    cluster.ctl('protect web2 --yes --wait');
  });

  it('removes a host after its plan, and the host stays closed', async () => {
    await show(page, 'hosts/web1');
    await page.getByRole('button', { name: 'Unprotect… web1' }).waitFor();
    assert.equal(await page.getByRole('button', { name: 'Remove… web1' }).count(), 0);

    cluster.ctl('allow 7404/tcp --to web2 --wait');
    await show(page, 'hosts/web2');
    await click('Remove… web2');
    await click('Preview');
    await sees('stay stored', dialog());
    await sees('Without it: 2 of 2 voting hosts in contact, 2 needed. If another one fails, nothing can be changed.');
    await tableRow('db1 after this change', /5432\/tcp .*role=web \(2 hosts\) role=web \(1 host\)/);
    assert.doesNotMatch(await dialog().innerText(), /web2 after this change/);

    await click('Back');
    await dialog().getByLabel(/^Also delete/).check();
    await click('Preview');
    await sees('appliance member remove web2 --purge');
    await sees(/deletes its labels and its protection, and \d+ rules? for this host alone\./);
    await checkLooks('plan of a removal', page);
    assert.match(cluster.ctl('member list'), /web2/);

    await save('Remove');
    await sees('2 of 2 hosts');
    assert.doesNotMatch(cluster.ctl('member list') + cluster.ctl('export'), /web2/);
    await expectOpen('web2', 'db1', 5432, false);
    assert.equal(await cluster.reaches('laptop', 'web2', 9100), false);
  });

  it('tries each change if the cluster requires that, and keeps it from another machine', async () => {
    cluster.ctl('apply -f -', { input: JSON.stringify({ apiVersion: 'appliance/v1', kind: 'SafetySettings', metadata: { name: 'default' }, spec: { requireTrial: true } }) });
    assert.deepEqual(page.problems, []);
    page = await open(await cluster.dashboard('admin'));

    await go('Rules');
    await click('Add a rule…');
    await preview({ 'Port or service': '7300/tcp', To: 'db1' });
    await sees('the settings of this cluster require a trial');
    assert.equal(await dialog().getByText('trial confirm').count(), 0);
    await save('Start the trial');
    await click('Keep…');
    await click('Keep');
    await eventually('the stored rule', () => cluster.ctl('export').includes('allow 7300/tcp --to db1'));
    assert.ok(await cluster.reaches('laptop', 'db1', 7300));

    await show(page, 'hosts/db1');
    await click('Unprotect… db1');
    await save('Start the trial');
    await expectOpen('laptop', 'db1', 9100, true);
    await click(/^Revert now/);
    await expectOpen('laptop', 'db1', 9100, false);
    assert.deepEqual(page.problems, []);
  });

  it('keeps the protection of a removed host unless the user deletes it', async () => {
    page = await open(url);
    await show(page, 'hosts/db1');
    await click('Remove… db1');
    await click('Preview');
    await dialog().getByLabel('Type db1').fill('db1');
    await save('Remove');

    await sees('1 of 1 host');
    assert.match(cluster.ctl('get hostendpoints'), /db1/);
    assert.equal(await cluster.reaches('laptop', 'db1', 9100), false);
  });
});
