// Takes the pictures of the manual from a real cluster, in which a trial has cut the web servers from their database.

const { LOOKS, VIEWS, closeAll, open, setLook, show, withFleet } = require('./browser.js');
const { Cluster } = require('./cluster.js');

const PICTURES = { overview: 'overview', rules: 'policies', hosts: 'hosts', host: 'hosts/db1', map: 'map', trace: 'trace/web1/db1/TCP/5432' };

/** The page uses the fonts of the system, and a server has only a wide one. */
const setFonts = page => page.evaluate(() => Object.entries({ '--sans': 'Inter', '--mono': 'JetBrains Mono' }).forEach(font => document.documentElement.style.setProperty(...font)));

/** Takes a view in each size and scheme. */
async function takeAll(page, view, name) {
  if (view) await show(page, view);
  for (const look of LOOKS) {
    await setLook(page, look);
    await page.screenshot({ path: `${process.env.ALL}/${name}-${look.width}-${look.colorScheme}.png`, fullPage: true });
  }
}

/** The form for a new rule, and its preview. */
async function takeForm(page, take) {
  await show(page, 'policies');
  await page.getByRole('button', { name: 'Add a rule…' }).click();
  for (const [label, text] of Object.entries({ 'Port or service': '9100/tcp', From: 'role=db', To: 'role=web', Comment: 'metrics' })) await page.getByLabel(label, { exact: true }).fill(text);
  await take('form');
  await page.getByRole('button', { name: 'Preview' }).click();
  await page.getByRole('button', { name: 'Save' }).waitFor();
  await take('preview');
  await page.getByRole('button', { name: 'Cancel' }).click();
}

async function main() {
  const cluster = await Cluster.form();
  await cluster.protect();
  cluster.ctl('block 198.51.100.0/24', { reason: 'password guessing' });
  cluster.ctl('port-forward 2222/tcp --to 10.0.1.21:22 --from 10.0.9.0/24 --at web1 --comment maintenance');
  await cluster.reaches('web1', 'internet', 443);
  cluster.ctl('flows');
  await cluster.startTrial('10m');
  for (let round = 0; round < 3; round++) await cluster.send();
  const url = await cluster.dashboard();
  const page = await open(url);
  await setFonts(page);
  for (const [name, view] of Object.entries(PICTURES)) {
    await show(page, view);
    await page.screenshot({ path: `docs/images/dashboard-${name}.png` });
  }
  await takeForm(page, name => name === 'preview' && page.screenshot({ path: 'docs/images/dashboard-preview.png' }));
  if (process.env.ALL) {
    await takeForm(page, name => takeAll(page, '', name));
    for (const view of VIEWS) await takeAll(page, view, view.split('/', 2).join('-'));
    const large = await open(url, withFleet(1_000));
    await setFonts(large);
    await takeAll(large, 'map', 'map-of-1000');
  }
  await closeAll();
  process.exit();
}

main();
