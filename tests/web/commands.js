// A cluster whose user has typed only commands, with a device behind NAT. The tests share the cluster, and run in this order.

const assert = require('node:assert/strict');
const { spawnSync } = require('node:child_process');
const { once } = require('node:events');
const { existsSync, readFileSync, writeFileSync } = require('node:fs');
const { connect } = require('node:net');
const { after, afterEach, before, describe, it } = require('node:test');

const { VIEWS, checkLooks, close, closeAll, closeDialog, finishTest, open, setLook, show } = require('./browser.js');
const { Cluster, HOSTS, ROUTER, deny, eventually, shell } = require('./cluster.js');

/** The address from which a page with a kubeconfig reaches the node. */
const OPERATOR = '10.0.9.8';
const WEB1_V6 = '2001:db8::11';

/** The names of objects that the user has chosen. */
const CHOSEN = ['spam', 'partners', 'by-hand'];

let cluster, url, page;

const sees = (text, where = page) => where.getByText(text).locator('visible=true').first().waitFor();
const buttons = (name, where = page) => where.getByRole('button', { name });
const tableRow = (table, name, where = page) => where.getByRole('table', { name: table }).getByRole('row', { name }).first().waitFor();
const notice = () => page.getByRole('region', { name: 'Change on trial' });

/** Waits until one column of the table with this class has these cells. */
async function expectColumn(table, column, expected) {
  let cells;
  const isDrawn = async () => (cells = await page.locator(`${table} tbody td:nth-child(${column})`).allInnerTexts()).join() === expected.join();

  await eventually('the rows', isDrawn).catch(() => assert.deepEqual(cells, expected));
}

/** Makes a connection work, runs a command, and waits until the host has recorded that the connection has stopped. */
async function stop(from, to, port, command) {
  const flows = verb => JSON.parse(cluster.ctl(`${verb} ${to} --port ${port} -o json`)).flows;
  const stopped = () => flows('drops').filter(flow => flow.answeredSecondsAgo !== undefined).length;
  const earlier = stopped();

  assert.ok(await cluster.reaches(from, to, port));
  await eventually('the answered flow', () => flows('flows').some(flow => flow.answered > 0));
  cluster.ctl(command);
  await eventually('the stopped flow', async () => !(await cluster.reaches(from, to, port)) && stopped() > earlier);
}

async function revert() {
  await buttons('Revert now').click();
  await notice().waitFor({ state: 'detached' });
}

/** Fails if any text or attribute has the generated name of an object, with each part of the view open. */
async function assertNoStoredName(place, names) {
  const html = await page.locator('body').innerHTML();
  const found = [...names.filter(name => html.includes(name)), ...(html.match(/site-of-|-[0-9a-f]{10}\b|appliance ctl|\bban(s|ned)?\b/g) ?? [])];

  assert.deepEqual(found.map(name => html.slice(Math.max(0, html.indexOf(name) - 120), html.indexOf(name) + 80)), [], place);
}

/** Visits each view, and each change, trace and blocked address that a view links to. */
async function scanViews() {
  const stored = ['globalnetworkpolicies', 'globalnetworksets', 'natpolicies', 'hostendpoints'].flatMap(kind => JSON.parse(cluster.ctl(`get ${kind} -o json`)).items);
  const names = stored.map(object => object.metadata.name).filter(name => !CHOSEN.includes(name));
  assert.ok(names.some(name => name.startsWith('site-of-')) && names.includes('block-2001-db8--9-128'), `${names}`);

  const views = new Set([...VIEWS, 'hosts/web1', 'hosts/kiosk', 'trace/kiosk/web1/TCP/7300', 'blocks/192.0.2.3', 'blocks/198.51.100.77']);
  for (const view of views) {
    await show(page, view);
    if (view.startsWith('hosts/') && (await page.getByText('Details for authors of YAML').count()) > 0) {
      await page.locator('main details').evaluate(details => (details.open = true));
      await sees('Tier default');
    }
    await assertNoStoredName(view, names);

    if (!['traffic', 'changes'].includes(view)) continue;
    const links = await page.locator('main a').evaluateAll(all => all.map(link => link.hash.slice(1)));
    links.forEach(link => views.add(link));
  }
  return names;
}

describe('a cluster without YAML', () => {
  before(async () => {
    cluster = await Cluster.form();
    for (const [name, address] of Object.entries({ web1: WEB1_V6, internet: '2001:db8::9' })) shell(`ip -n ${name} address add ${address}/64 dev eth0 nodad`);

    cluster.ctl('protect web1 web2 --label role=web --ssh-port 22 --yes');
    cluster.ctl('protect db1 --label role=db --ssh-port 22 --yes');
    cluster.ctl('allow https --to role=web --comment shop');
    cluster.ctl('allow 5432/tcp --from role=web --to role=db --comment orders');
    cluster.ctl('allow 873/tcp --to db1 --comment backup --wait');
    await cluster.addDevice();

    url = await cluster.dashboard();
    page = await open(url);
  });

  after(async () => {
    await closeAll();
    cluster?.stop();
  });

  afterEach(() => finishTest(page));

  it('sorts and searches the rules, also with the keyboard', async () => {
    await show(page, 'policies');
    await tableRow('Rules', /^allow role=web role=db 5432\/tcp orders root /);
    await tableRow('Rules', /^allow site-of:role=device role=web 7300\/tcp root /);

    await buttons(/^Port$/).press('Enter');
    await expectColumn('.commands', 4, ['443/tcp', '873/tcp', '5432/tcp', '7300/tcp', 'any', 'ping']);
    await page.keyboard.press('Enter');
    await expectColumn('.commands', 4, ['ping', 'any', '7300/tcp', '5432/tcp', '873/tcp', '443/tcp']);

    await page.getByRole('searchbox').fill('ROOT anyone db1');
    await expectColumn('.commands', 5, ['backup']);
    await page.getByRole('searchbox').fill('');
  });

  it('says nothing of YAML', async () => {
    for (const view of ['policies', 'hosts/db1', 'trace/web1/db1/TCP/5432', 'changes']) {
      await show(page, view);
      assert.doesNotMatch(await page.locator('main').innerText(), /Staged|[Tt]ier|YAML/, view);
    }
  });

  it('names the defaults of a host as the terminal does', async () => {
    await show(page, 'hosts/db1');
    const words = text => text.trim().replace(/\s+/g, ' ');

    assert.equal(words(await page.locator('.defaults').innerText()), words(cluster.terminal('status db1').match(/Incoming: .*/)[0]));
  });

  it('shows a device behind NAT as a host, and not as an outside client', async () => {
    await cluster.reaches('kiosk', 'db1', 5432);
    await show(page, 'map');
    await page.getByLabel('Group by').selectOption({ label: 'each host' });
    await tableRow('The map as a table', /^kiosk db1 Denied 5432\/tcp 1 flow/);
    await tableRow('The map as a table', /^kiosk web1 Allowed 7300\/tcp 1 flow/);

    const clients = await page.locator('.map tbody th').allInnerTexts();
    assert.deepEqual(clients.filter(client => !(client in HOSTS)), ['kiosk']);
  });

  it('offers no block of the operator, of a host, of a router or of a never-blocked address', async () => {
    cluster.ctl('never-block 10.0.2.0/24');
    const own = connect(9100, HOSTS.web1).on('error', () => {});
    await Promise.all(['laptop', 'backup', 'db1'].map(client => cluster.reaches(client, 'web1', 9100)));

    const remote = await open(await cluster.dashboard('operator'));
    await show(remote, 'traffic');
    for (const client of [OPERATOR, ROUTER, '10.0.2.5', '10.0.9.7', 'db1']) await tableRow('Flows', new RegExp(`^\\d+ ${client} `), remote);
    own.destroy();

    const offered = await buttons(/^Block…/, remote).evaluateAll(all => all.map(button => button.ariaLabel));
    assert.deepEqual(offered, [`Block… the source of 10.0.9.7 to ${HOSTS.web1}, 9100/tcp`]);

    for (const address of [OPERATOR, ROUTER, HOSTS.db1]) {
      await show(remote, `blocks/${address}`);
      await sees('It cannot be blocked', remote);
      assert.equal(await buttons(/^Block…/, remote).count(), 0);
    }

    // Only an admin can add, change and remove hosts.
    for (const view of ['hosts', 'hosts/db1']) {
      await show(remote, view);
      await sees('role=db', remote);
      assert.equal(await buttons(/^(Add a host|Labels|SSH clients|Unprotect|Remove)…/, remote).count(), 0);
    }
    await close(remote);
  });

  it('says in the words of the command that an address is never blocked', async () => {
    await show(page, 'blocks/10.0.2.5');
    await sees('so no program and no list blocks it');

    assert.match(cluster.ctl('status 10.0.2.5'), /so no program and no list blocks it/);
  });

  it('offers no change on a restricted host', async () => {
    const device = await open(await cluster.dashboard('', 'kiosk'));
    await sees('This host is restricted', device);

    for (const view of ['hosts', 'policies', 'blocks']) {
      await show(device, view);
      assert.equal(await device.locator('button.writes:visible').count(), 0, view);
    }
    await close(device);
  });

  it('has no warning for a client that a block or a deny was meant to stop', async () => {
    await stop('internet', 'web1', 443, 'block 203.0.113.9 --reason scraper --wait');
    await stop('laptop', 'db1', 873, 'deny 873/tcp --from 10.0.9.7 --to db1 --wait');

    await show(page, 'overview');
    await sees('Changes have stopped 2 flows on purpose');
    assert.doesNotMatch(await page.locator('main').innerText(), /stopped working/);
  });

  it('warns of a client that only a list has blocked', async () => {
    cluster.ctl('block --list feed -f -', { input: '203.0.113.0/24\n' });
    assert.match(cluster.run(['unblock', '203.0.113.9']).stderr, /only its own block has ended/);
    await sees('is blocked now. A list or a program can block a client that you need');

    cluster.ctl('unblock --list feed');
    cluster.ctl('block 203.0.113.9 --reason scraper --wait');
  });

  it('warns of a client that an older deny matches since it has a new label', async () => {
    cluster.ctl('deny 5432/tcp --from env=test --to db1 --wait');
    await stop('web2', 'db1', 5432, 'label web2 env=test --wait');

    await sees('1 flow stopped working');
    await sees('web2 → to db1 5432/tcp was answered before');
    cluster.ctl('label web2 env --remove --wait');
  });

  it('shows the command and the plan of a trial, and warns only of what it has not named', async () => {
    await stop('web1', 'db1', 5432, 'deny 5432/tcp --from web1 --to db1 --confirm 10m --detach');
    await sees('On trial: deny 5432/tcp --from web1 --to db1', notice());
    await sees(/db1 after this change: 5432\/tcp is open to .*, instead of role=web/, notice());
    await sees('Denied by this change: web1 → db1 5432/tcp', notice());
    assert.doesNotMatch(await notice().innerText(), /Stopped working/);

    await show(page, 'policies');
    await show(page, 'overview');
    await sees('Changes have stopped 3 flows on purpose');
    await revert();

    await eventually('the database', () => cluster.reaches('web1', 'db1', 5432));
    cluster.ctl('label web1 role=shop --confirm 10m --detach');
    await eventually('the trial', async () => !(await cluster.reaches('web1', 'db1', 5432)));
    await sees('Stopped working: web1 → db1 5432/tcp', notice());
    await checkLooks('notice of a trial', page);
  });

  it('offers no change that the open trial is in the way of', async () => {
    await show(page, 'hosts');
    await buttons('Labels… of web2').waitFor();
    assert.equal(await buttons('Labels… of web1').count(), 0);
    await revert();

    cluster.ctl('allow 873/tcp --to db1 --remove --confirm 10m --detach');
    await notice().waitFor();
    await show(page, 'policies');
    await tableRow('Rules', /873\/tcp backup .*changed on trial$/);

    await show(page, 'hosts/db1');
    await buttons('SSH clients… of db1').click();
    await page.getByLabel('SSH only from').fill('10.0.9.0/24');
    await buttons('Preview').click();
    await sees('Only one change can be on trial at a time');
    assert.equal(await buttons('Start the trial').count(), 0);
    await closeDialog(page);
    await revert();
  });

  it('warns of a deny that an undo brings back', async () => {
    cluster.ctl('deny 873/tcp --from web2 --to db1');
    cluster.ctl('deny 873/tcp --from web2 --to db1 --remove --wait');
    await stop('web2', 'db1', 873, 'undo --reason oops --confirm 10m --detach');

    await sees('Stopped working: web2 → db1 873/tcp', notice());
    await show(page, 'overview');
    await sees('web2 → to db1 873/tcp was answered before');
    await revert();
  });

  it('does not warn of the client of a rule that a trial removes', async () => {
    cluster.ctl('allow 7300/tcp --from web1 --to db1 --wait');
    await stop('web1', 'db1', 7300, 'allow 7300/tcp --from web1 --to db1 --remove --confirm 10m --detach');

    await sees('Denied by this change: web1 → db1 7300/tcp', notice());
    assert.doesNotMatch(await notice().innerText(), /Stopped working/);

    await show(page, 'policies');
    await show(page, 'overview');
    await sees('No change has broken a flow');
    await revert();
  });

  it('offers a return to a change only if the node would make it', async () => {
    const change = words => JSON.parse(cluster.ctl(`${words} --json`)).revision;
    const returns = where => buttons(/^Return to/, where);
    const showAfterPreview = async (revision, where = page) => {
      const isPreview = response => response.url().endsWith('/actions/preview') && response.request().postData().includes(`"${revision}"`);
      const previewed = where.waitForResponse(isPreview);

      await show(where, `changes/${revision}`);
      await (await previewed).finished();
      await show(where, 'hosts');
      await show(where, `changes/${revision}`);
      await buttons(`Undo change ${revision}`, where).waitFor();
    };

    const first = change('allow 7301/tcp --to db1');
    const second = change('allow 7302/tcp --to db1');

    // The rules are those of the newest change already.
    await showAfterPreview(second);
    assert.equal(await returns().count(), 0);

    await showAfterPreview(first);
    await returns().waitFor();

    // The return would delete the rule that the trial changes.
    cluster.ctl('allow 7302/tcp --to db1 --remove --confirm 10m --detach');
    await returns().waitFor({ state: 'detached' });
    await revert();
    await returns().waitFor();

    // Only an administrator may take back a change of the SSH ports.
    const remote = await open(await cluster.dashboard('operator'));
    await showAfterPreview(first, remote);
    await returns(remote).waitFor();
    cluster.ctl('protect web2 --ssh-port 22 --ssh-port 2222 --yes --wait');
    await returns(remote).waitFor({ state: 'detached' });

    await close(remote);
    cluster.ctl('undo --now');
    cluster.ctl('allow 7301/tcp,7302/tcp --to db1 --remove');
  });

  it('marks only the block that is on trial', async () => {
    cluster.ctl('block 198.51.100.5 --confirm 10m --detach');
    await show(page, 'blocks');
    await tableRow('Blocks', /^198\.51\.100\.5 .*on trial/);

    assert.equal(await buttons(/^Unblock…/).count(), 1);
    await revert();
  });

  it('sorts and searches the blocks, with their reasons and authors', async () => {
    cluster.ctl('block 2001:db8::9 --for 2h --reason guesses');
    cluster.ctl('block 198.51.100.77 --by fail2ban-sshd --for 1h');
    cluster.ctl('block --list spam -f - --reason abuse --wait', { input: '192.0.2.0/28\n10.0.9.7\n' });

    await show(page, 'blocks');
    await tableRow('Blocks', /^the list spam 2 entries all hosts abuse root /);
    await tableRow('Blocks', /^198\.51\.100\.77 all hosts fail2ban-sshd /);
    await buttons(/^Reason$/).press('Enter');
    await expectColumn('.blocks', 3, ['', 'abuse', 'guesses', 'scraper']);

    const search = page.getByRole('searchbox', { name: /^Filter/ });
    await search.fill('scraper');
    await expectColumn('.blocks', 1, ['203.0.113.9']);
    await search.fill('');
  });

  it('leaves the width of a phone to the text of a flow', async () => {
    await show(page, 'traffic');
    await setLook(page, { width: 360, colorScheme: 'light' });
    const widths = await page.locator('.flows tr:not(.g) td:nth-child(3)').evaluateAll(cells => cells.map(cell => cell.offsetWidth));
    await setLook(page, { width: 1280, colorScheme: 'light' });

    assert.ok(widths.length > 0 && Math.min(...widths) > 240, `${widths}`);
  });

  it('shows no stored name in any view or preview', async () => {
    cluster.ctl('allow 9100/tcp --list partners --to web2 -f -', { input: '10.0.2.0/24\n' });
    cluster.ctl('allow 443/tcp --out --from web1 --to updates.example.org --no-lookup');
    cluster.ctl('port-forward 2222/tcp --to 10.0.1.21:22 --at web1');
    cluster.ctl('masquerade --on wg0 --out-on eth0 --at web1 --wait');
    const flows = [['internet', WEB1_V6, 443], ['laptop', 'web1', 443], ['backup', 'web2', 9100], ['backup', 'web2', 873], ['kiosk', 'web2', 9100]];
    await Promise.all(flows.map(flow => cluster.reaches(...flow)));

    await page.reload();
    await show(page, 'traffic');
    await page.getByRole('radio', { name: 'All', exact: true }).check();
    for (const client of [/2001:db8::9/, /10\.0\.9\.7 \(spam\)/, /10\.0\.2\.5 \(partners\)/, /\(router of kiosk\)/]) await tableRow('Flows', client);
    const names = await scanViews();

    for (const view of ['policies', 'blocks']) {
      await show(page, view);
      for (const button of await buttons(/^(Remove|Unblock)…/).all()) {
        await button.click();
        await page.locator('dialog [role=status]').waitFor({ state: 'detached' });
        await assertNoStoredName(await button.getAttribute('aria-label'), names);
        await closeDialog(page);
      }
    }
  });

  it('names only the objects from YAML when there are some', async () => {
    cluster.apply([['GlobalNetworkPolicy', 'by-hand', { ...deny(25), selector: 'all()' }]]);
    await show(page, 'policies');
    await page.getByLabel('Show tiers').check();
    await sees('by-hand');
    await page.locator('.commands').waitFor({ state: 'detached' });

    await scanViews();
    assert.deepEqual(page.problems, []);
  });

  it('shows the YAML of a field that no command has', async () => {
    cluster.ctl('patch hostendpoint protected-db1 -p {"metadata":{"annotations":{"rack":"seven"}}}');
    await show(page, 'changes');
    await page.getByText('Details in YAML').click();
    await sees('rack: seven');
  });

  it('lets an operator end an observation, and undo a change of an endpoint', async () => {
    // The page opens the newest change, which must not be the creation of the operator's certificate.
    const address = await cluster.dashboard('operator');
    cluster.ctl('protect web2 --observe --ssh-port 22 --yes --wait');
    const remote = await open(address);

    await show(remote, 'hosts/web2');
    await buttons('Protect… web2', remote).waitFor();
    await show(remote, 'changes');
    await buttons(/^Undo change/, remote).waitFor();
    await close(remote);
    cluster.ctl('protect web2 --ssh-port 22 --yes --wait');
  });

  it('gives the browser a ticket that works once, and only for the same user', async () => {
    const opened = `${cluster.folder}/opened`;
    writeFileSync(`${cluster.folder}/xdg-open`, `#!/bin/sh\necho "$1" >${opened}.new && mv ${opened}.new ${opened}\n`, { mode: 0o755 });

    const variables = ['DISPLAY=:0', `PATH=${cluster.folder}:${process.env.PATH}`];
    const [line] = await once(cluster.start('desktop', 'env', [...variables, process.env.APPLIANCE, 'ctl', ...cluster.socket, 'dashboard'], 'pipe').stdout, 'data');
    const argument = await eventually('the browser', () => existsSync(opened) && readFileSync(opened, 'utf8').trim());
    assert.ok(!argument.includes(line.toString().trim().split('=')[1]));

    const { origin, hash } = new URL(argument);
    const script = `fetch('${origin}/ticket', { method: 'POST', headers: { 'appliance-secret': '${hash.split('=')[1]}' } }).then(({ status }) => console.log(String(status)))`;
    const redeemAs = uid => spawnSync(process.execPath, ['-e', script], { uid, cwd: '/', encoding: 'utf8' }).stdout;
    assert.equal(redeemAs(65_534), '403\n');

    const desktop = await open(argument);
    await sees('All 4 hosts are protected', desktop);
    assert.equal(redeemAs(0), '403\n');
    await close(desktop);
  });
});
