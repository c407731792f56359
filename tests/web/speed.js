// `make bench`: the time until each view is drawn, with 10,000 policies and a list of 1,000 hosts, of which three run.
// The map gets 4,000 invented flows.

const { VIEWS, open, show, withFleet } = require('./browser.js');
const { Cluster, deny } = require('./cluster.js');

const TARGET_MS = 500;
const ROUNDS = 5;

async function main() {
  const cluster = await Cluster.form();
  await cluster.protect();
  for (let first = 0; first < 10_000; first += 1_000) {
    const policy = number => ['GlobalNetworkPolicy', `many-${number}`, { ...deny(10_000 + number), selector: number % 100 ? `group == 'g${number % 100}'` : 'all()' }];
    cluster.apply(Array.from({ length: 1_000 }, (_, number) => policy(first + number)));
  }
  cluster.ctl('allow 8443/tcp --wait');
  const page = await open(await cluster.dashboard(), withFleet(1_000));
  await show(page, 'trace');
  const times = VIEWS.map(() => []);
  for (let round = 0; round < ROUNDS; round++) {
    // The map and the traffic keep their response for five seconds, which would hide the time of the query.
    await page.reload();
    await page.locator('main h1').first().waitFor({ state: 'attached' });
    for (const [index, view] of VIEWS.entries()) times[index].push(await show(page, view));
  }
  VIEWS.forEach((view, index) => {
    const median = times[index].sort((one, other) => one - other)[Math.floor(ROUNDS / 2)];
    console.log(`${`view ${view}, ms`.padEnd(40)} ${median.toFixed(0).padStart(6)}  target ${TARGET_MS}: ${median <= TARGET_MS ? 'met' : 'MISSED'}`);
  });
  process.exit();
}

main();
