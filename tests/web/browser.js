// The page in Debian's Chromium.

const { chromium } = require('playwright-core');

const VIEWS = ['overview', 'hosts', 'hosts/db1', 'traffic', 'trace/web1/db1/TCP/5432', 'policies', 'changes'];
const LOOKS = [360, 1280].flatMap(width => ['light', 'dark'].map(colorScheme => ({ width, colorScheme })));

const launch = () => chromium.launch({ executablePath: '/usr/bin/chromium' });

/** Opens the page. Its `problems` are errors of scripts, violations of its security policy, and requests to other servers. */
async function open(browser, url, prepare = () => {}) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, reducedMotion: 'reduce' });
  page.problems = [];
  page.on('pageerror', error => page.problems.push(error.stack));
  page.on('console', message => /Content.Security.Policy|Trusted/i.test(message.text()) && page.problems.push(message.text()));
  page.on('request', request => request.url().startsWith(new URL(url).origin) || page.problems.push(request.url()));
  await prepare(page);
  await page.goto(url);
  await page.locator('main h1').first().waitFor({ state: 'attached' });
  return page;
}

/** Goes to a view, and returns the milliseconds until it is drawn. */
const show = (page, view) =>
  page.evaluate(
    hash =>
      new Promise(resolve => {
        const start = performance.now();
        if (location.hash === hash) return resolve(0);
        // The title is set when another view is drawn.
        new MutationObserver(() => requestAnimationFrame(() => resolve(performance.now() - start))).observe(document.querySelector('title'), { childList: true });
        location.hash = hash;
      }),
    `#${view}`,
  );

async function setLook(page, { width, colorScheme }) {
  await page.setViewportSize({ width, height: 800 });
  await page.emulateMedia({ colorScheme });
}

/** Adds members to the status that the node sends, because one machine cannot run a thousand nodes. */
const withHosts = count => page =>
  page.route('**/cluster/status', async route => {
    const json = await (await route.fetch()).json();
    const [member] = json.members;
    while (json.members.length < count) json.members.push({ ...member, id: `x${json.members.length}`, name: `z${json.members.length}`, role: 'replica', leader: false });
    await route.fulfill({ json });
  });

module.exports = { LOOKS, VIEWS, launch, open, setLook, show, withHosts };
