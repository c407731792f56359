// Takes the pictures of the manual from a real cluster, in which a trial has cut the web servers from their database.

const { LOOKS, VIEWS, launch, open, setLook, show } = require('./browser.js');
const { Cluster } = require('./cluster.js');

const PICTURES = { overview: VIEWS[0], trace: VIEWS[4] };

async function main() {
  const [cluster, browser] = await Promise.all([Cluster.form(), launch()]);
  await cluster.protect();
  cluster.ctl('flows');
  await cluster.startTrial('10m');
  for (let round = 0; round < 3; round++) await cluster.send();
  const page = await open(browser, await cluster.dashboard());
  // The page uses the fonts of the system, and a server has only a wide one.
  await page.evaluate(() => Object.entries({ '--sans': 'Inter', '--mono': 'JetBrains Mono' }).forEach(font => document.documentElement.style.setProperty(...font)));
  for (const [name, view] of Object.entries(PICTURES)) {
    await show(page, view);
    await page.screenshot({ path: `docs/images/dashboard-${name}.png` });
  }
  for (const view of process.env.ALL ? VIEWS : []) {
    await show(page, view);
    for (const look of LOOKS) {
      await setLook(page, look);
      await page.screenshot({ path: `${process.env.ALL}/${view.split('/', 2).join('-')}-${look.width}-${look.colorScheme}.png`, fullPage: true });
    }
  }
  await browser.close();
  process.exit();
}

main();
