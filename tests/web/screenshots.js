// Takes the pictures of the manual from a real cluster, in which a trial has cut the web servers from their database.

const { LOOKS, VIEWS, launch, open, setLook, show, withFleet } = require('./browser.js');
const { Cluster } = require('./cluster.js');

const PICTURES = { overview: 'overview', host: 'hosts/db1', map: 'map', trace: 'trace/web1/db1/TCP/5432' };

/** The page uses the fonts of the system, and a server has only a wide one. */
const setFonts = page => page.evaluate(() => Object.entries({ '--sans': 'Inter', '--mono': 'JetBrains Mono' }).forEach(font => document.documentElement.style.setProperty(...font)));

/** Takes a view in each size and scheme. */
async function takeAll(page, view, name) {
  await show(page, view);
  for (const look of LOOKS) {
    await setLook(page, look);
    await page.screenshot({ path: `${process.env.ALL}/${name}-${look.width}-${look.colorScheme}.png`, fullPage: true });
  }
}

async function main() {
  const [cluster, browser] = await Promise.all([Cluster.form(), launch()]);
  await cluster.protect();
  cluster.ctl('block 198.51.100.0/24', { reason: 'password guessing' });
  cluster.ctl('flows');
  await cluster.startTrial('10m');
  for (let round = 0; round < 3; round++) await cluster.send();
  const url = await cluster.dashboard();
  const page = await open(browser, url);
  await setFonts(page);
  for (const [name, view] of Object.entries(PICTURES)) {
    await show(page, view);
    await page.screenshot({ path: `docs/images/dashboard-${name}.png` });
  }
  if (process.env.ALL) {
    for (const view of VIEWS) await takeAll(page, view, view.split('/', 2).join('-'));
    const large = await open(browser, url, withFleet(1_000));
    await setFonts(large);
    await takeAll(large, 'map', 'map-of-1000');
  }
  await browser.close();
  process.exit();
}

main();
