// The tests of the page. They share one cluster, and run in this order.

const assert = require('node:assert/strict');
const { get } = require('node:http');
const { after, before, describe, it } = require('node:test');
const axe = require('axe-core');

const { LOOKS, VIEWS, launch, open, setLook, show, withHosts } = require('./browser.js');
const { Cluster, HOSTS, deny, eventually } = require('./cluster.js');

let cluster, browser, url, page;

const sees = (text, where = page) => where.getByText(text).locator('visible=true').first().waitFor({ timeout: 60_000 });
const button = (name, where = page) => where.getByRole('button', { name, exact: true });
const databaseIs = isOpen => eventually(`the database to be ${isOpen ? 'open' : 'closed'}`, async () => (await cluster.reaches('web1', 'db1', 5432)) === isOpen);
const trialEnds = (where = page) => where.getByRole('timer').waitFor({ state: 'detached', timeout: 60_000 });

/** What is shown has no violation, and does not scroll sideways. */
async function assertAccessible(name, where = page) {
  await where.evaluate(`window.axe ?? eval(${JSON.stringify(axe.source)}), 0`);
  for (const look of LOOKS) {
    await setLook(where, look);
    const found = await where.evaluate(async () => {
      const { violations } = await window.axe.run({ preload: false, resultTypes: ['violations'], rules: { 'target-size': { enabled: true } } });
      const sideways = document.documentElement.scrollWidth > innerWidth ? ['scrolls sideways'] : [];
      return [...sideways, ...violations.map(({ id, nodes: [node] }) => `${id}: ${node.html} ${node.failureSummary}`)];
    });
    assert.deepEqual(found, [], `${name} ${JSON.stringify(look)}`);
  }
}

describe('the page', () => {
  before(async () => {
    [cluster, browser] = await Promise.all([Cluster.form(), launch()]);
    url = await cluster.dashboard();
    page = await open(browser, url);
  });

  after(async () => {
    await browser?.close();
    cluster?.stop();
  });

  it('says that a new cluster is open', async () => {
    await sees('No host is protected yet');
    await assertAccessible('empty');
    await cluster.protect();
    await sees('All 3 hosts are protected');
  });

  it('refuses other websites and other users', async () => {
    const { origin, hash } = new URL(url);
    const secret = { 'appliance-secret': hash.split('=')[1] };
    const status = (path, headers) => new Promise(resolve => get(origin + path, { headers, agent: false }, response => resolve(response.resume().statusCode)));
    assert.equal(await status('/cluster/status', secret), 200);
    for (const headers of [{}, { 'appliance-secret': 'x' }, { ...secret, host: 'example.org' }, { ...secret, origin: 'http://example.org' }, { ...secret, origin: 'http://127.0.0.1:1' }]) {
      assert.equal(await status('/cluster/status', headers), 403, JSON.stringify(headers));
    }
    for (const path of ['/cluster/snapshot', '/apis/appliance/v1/jointokens', '/apis/appliance/v1/trials/%2e%2e']) assert.equal(await status(path, secret), 404, path);
  });

  it('explains each flow as the kernel has decided it', async () => {
    await show(page, 'traffic');
    await page.getByRole('radio', { name: 'All', exact: true }).check();
    for (const [from, source, to, port, isAllowed] of [['laptop', '10.0.9.7', 'db1', 5432, false], ['db1', HOSTS.db1, 'web2', 9100, false], ['web1', HOSTS.web1, 'db1', 5432, true], ['backup', '10.0.2.5', 'db1', 873, true]]) {
      await show(page, 'traffic');
      await page.getByRole('link', { name: `Why: ${source} to ${HOSTS[to]}, TCP ${port}` }).first().click();
      const verdict = await page.locator('.verdict h2').textContent();
      const { flows } = JSON.parse(cluster.ctl(`flows ${to} --address ${source} --port ${port} -o json`));
      const decided = flows.find(flow => flow.verdict !== 'WouldDeny');
      if (decided) assert.ok(verdict.includes(decided.policy ? `${decided.policy.name} › rule ${decided.rule}` : `tier ${decided.tier}`), verdict);
      else await sees(`Then it would be denied by default › ${flows[0].policy.name}`);
      assert.deepEqual([verdict.startsWith('Allowed'), await cluster.reaches(from, to, port)], [isAllowed, isAllowed], verdict);
    }
  });

  it('is accessible in each view, and shows a reason as text', async () => {
    const reason = '<img src=x onerror=alert(1)>';
    await cluster.startTrial('10m', reason);
    await sees(reason);
    for (const view of VIEWS) {
      await show(page, view);
      assert.notEqual(await page.locator('main h1').first().textContent(), 'No answer');
      await assertAccessible(view);
      assert.equal(await page.locator('img').count(), 0);
    }
  });

  it('names the role of a viewer, and disables the buttons', async () => {
    const viewer = await open(browser, await cluster.dashboard('viewer'));
    await sees('Your role, viewer, cannot change policy', viewer);
    assert.ok(await button('Revert now', viewer).isDisabled());
    await assertAccessible('viewer', viewer);
    await viewer.close();
  });

  it('reverts a trial with the keyboard alone', async () => {
    await page.reload();
    await button('Revert now').waitFor();
    for (let keys = 0; (await page.evaluate(() => document.activeElement.textContent)) !== 'Revert now'; keys++) {
      assert.ok(keys < 15);
      await page.keyboard.press('Tab');
    }
    await page.keyboard.press('Enter');
    await Promise.all([trialEnds(), databaseIs(true)]);
  });

  it('keeps a trial only from another machine, and undoes it on trial', async () => {
    const keep = where => button('Keep…', where).click().then(() => button('Keep', where).click());
    await cluster.startTrial('10m');
    await keep(page);
    await sees('does not prove that you can log in');
    await assertAccessible('dialog');
    await button('Close').click();

    const remote = await open(browser, await cluster.dashboard('admin'));
    await keep(remote);
    await trialEnds(remote);
    assert.match(cluster.ctl('get gnp'), /db-lockdown/);
    await show(remote, 'changes');
    await remote.getByRole('button', { name: /^Undo r/ }).click();
    await databaseIs(true);
    await keep(remote);
    await Promise.all([trialEnds(remote), trialEnds()]);
    assert.doesNotMatch(cluster.ctl('get gnp'), /db-lockdown/);
    await remote.close();
  });

  it('enforces a staged policy on trial', async () => {
    await show(page, 'policies');
    await button('Enforce on trial').click();
    await eventually('the backup to be denied', async () => !(await cluster.reaches('backup', 'db1', 873)));
    await button('Revert now').click();
    await trialEnds();
  });

  for (const [state, stopped, notice] of [['quorum', ['web2', 'db1'], 'No quorum: 1 of 3 voters'], ['node', ['web1'], 'web1 does not answer']]) {
    it(`disables the buttons without its ${state}, and the trial ends by itself`, async () => {
      await show(page, 'overview');
      await cluster.startTrial('25s');
      await button('Keep…').waitFor();
      await cluster.without(stopped, async () => {
        await sees(notice);
        assert.ok((await button('Keep…').isDisabled()) && (await button('Revert now').isDisabled()));
        await assertAccessible(state);
        await trialEnds();
      });
      await databaseIs(true);
      await page.getByText(notice).waitFor({ state: 'detached' });
    });
  }

  it('shows the state that the node reports for an observed, an open and a partly protected host', async () => {
    await show(page, 'hosts/web2');
    await sees('Everything else is denied');
    await page.getByRole('table', { name: 'Listening' }).getByRole('row', { name: /TCP 6443.*outside/ }).waitFor();
    cluster.ctl('protect web2 --observe --ssh-port 22 --yes');
    await sees('It is only observed');
    await sees('Everything else would be denied');

    cluster.ctl('unprotect web2');
    const typo = { apiVersion: 'projectcalico.org/v3', kind: 'HostEndpoint', metadata: { name: 'typo' }, spec: { node: 'web2', interfaceName: 'eno1' } };
    cluster.ctl('apply -f -', { input: JSON.stringify(typo) });
    await sees('Problem: HostEndpoint typo: there is no interface eno1');
    await sees('It is not protected');
    assert.equal(await page.getByText('Everything else').count(), 0);

    cluster.ctl('delete hostendpoint typo');
    cluster.ctl('protect web2 --label role=web --ssh-port 22 --yes');
    cluster.ctl('patch felixconfiguration node.web2 --patch {"spec":{"ipv6Support":false}}');
    await sees('all ports are open for IPv6');
    await sees('It is not fully protected');
    await show(page, 'overview');
    await sees('2 of 3 hosts protected');
  });

  it('draws one page of many hosts and policies', async () => {
    cluster.apply(Array.from({ length: 150 }, (_, number) => ['GlobalNetworkPolicy', `many-${number}`, deny(10_000 + number)]));
    const large = await open(browser, url, withHosts(1_000));
    for (const [view, item] of [['hosts', 'nav.pick a'], ['policies', 'li.pol']]) {
      await show(large, view);
      assert.equal(await large.locator(item).count(), 100);
    }
    await large.unrouteAll({ behavior: 'ignoreErrors' });
  });

  it('has had no error, no violation of its security policy and no external request', () => assert.deepEqual(page.problems, []));
});
