// Measures the console: how fast it shows a failover, how it handles many partitions, and what it costs a node.
//
//   browser.sh benchmark.js BINARY [PARTITIONS]    PARTITIONS defaults to 10,000; below about 2,000, no list scrolls
//
// Use a release build and an idle machine. The browser and the three nodes share the machine's cores.

const { execFileSync } = require('node:child_process');
const fs = require('node:fs');
const { Cluster, eventually, launchBrowser, openPage, sleep } = require('./harness');

const [binary, partitionCount = 10_000] = process.argv.slice(2);

const [KILLS, PAGE_LOADS, SCROLL_FRAMES] = [6, 5, 200];
const CPU_INTERVAL_MS = 10_000;
/** Half of the partitions are in one topic, and the rest are in topics of this size. */
const SMALL_TOPIC_PARTITIONS = 5;
const CONCURRENT_COMMANDS = 8;
const CLOCK_TICKS_PER_SECOND = Number(execFileSync('getconf', ['CLK_TCK']));

const waitUntilHealthy = (cluster) => eventually(() => cluster.dohle('cluster status --wait --brokers 3'.split(' ')));

function report(label, durationsMs) {
  const sorted = [...durationsMs].sort((a, b) => a - b);
  const at = (fraction) => `${sorted[Math.round(fraction * (sorted.length - 1))].toFixed(1)} ms`;
  console.log(`${label}: min ${at(0)}, median ${at(0.5)}, p95 ${at(0.95)}, max ${at(1)} (${sorted.length} samples)`);
}

/** Runs in the page. Returns the time of the first frame in which a node is fenced and leads nothing. */
async function waitForFailover(id) {
  for (;;) {
    await new Promise(requestAnimationFrame);
    const card = document.querySelector(`[data-node="${id}"]`);
    // The map shows no leaders on a fenced node, so their move is complete only when no partition is offline.
    const isOffline = [...document.querySelectorAll('.replicas .offline')].some((path) => path.getAttribute('d'));
    if (card?.textContent.includes('Fenced') && !isOffline) return Date.now();
  }
}

async function measureFailovers(cluster, browser) {
  const page = await openPage(browser);
  // Node 1 is usually the first active controller, so it must be among the killed nodes.
  await page.goto(cluster.nodes.get(3).url);
  const json = async (command) => JSON.parse(await cluster.dohle([...command.split(' '), '-o', 'json']));
  const [sinceKill, sinceEntry] = [[], []];
  for (let kill = 0; kill < KILLS; kill++) {
    // The new topic gives every node leaders, whatever the earlier failovers have moved.
    await json(`topic create failover-${kill} --partitions 12`);
    await waitUntilHealthy(cluster);
    await page.getByText('3 of 3').waitFor();
    await page.getByText('Healthy', { exact: true }).waitFor();
    const victim = 1 + (kill % 2);
    const role = (await json('cluster status')).controller.node_id === victim ? 'the active controller' : 'a broker';
    const shown = page.evaluate(waitForFailover, victim);
    await sleep(100); // the page starts watching before the kill
    const killedAt = Date.now();
    cluster.kill(victim);
    const shownAt = await shown;
    // The timeline's link contains the timestamp of the entry that fenced the node.
    const link = page.locator(`.failovers li:first-child:has-text("Node ${victim} failed") a`);
    const fencedAt = await eventually(async () => {
      const time = Number((await link.getAttribute('href')).match(/at=(\d+)/)[1]);
      if (time < killedAt) throw new Error('the timeline does not show this failover');
      return time;
    });
    console.log(`killed ${role}: fenced after ${fencedAt - killedAt} ms, shown ${shownAt - fencedAt} ms later`);
    sinceKill.push(shownAt - killedAt);
    sinceEntry.push(shownAt - fencedAt);
    cluster.spawn(victim);
    await waitUntilHealthy(cluster);
  }
  report('from SIGKILL to the map', sinceKill);
  report("from the metadata entry's timestamp to the map", sinceEntry);
  await page.close();
}

async function measureAssets(cluster, browser) {
  const page = await openPage(browser);
  await page.goto(cluster.nodes.get(1).url);
  await page.getByText('Recent changes').waitFor();
  const sizes = await page.evaluate(() => performance.getEntries()
    .filter((entry) => entry.entryType === 'navigation' || entry.name.includes('/console/'))
    .map((entry) => [entry.name, entry.decodedBodySize]));
  const files = [...new Map(sizes).values()];
  console.log(`assets: ${files.reduce((a, b) => a + b)} bytes in ${files.length} files`);
  await page.close();
}

/** Prints the CPU time of each node while node 1 serves no console, its overview, and its list of topics. */
async function measureCpu(cluster, browser) {
  const readCpuMs = () => [...cluster.nodes.values()].map((node) => {
    const stat = fs.readFileSync(`/proc/${node.process.pid}/stat`, 'utf8');
    const [user, system] = stat.split(') ')[1].split(' ').slice(11);
    return ((Number(user) + Number(system)) * 1_000) / CLOCK_TICKS_PER_SECOND;
  });
  for (const route of [undefined, 'cluster', 'topics']) {
    const page = route && await openPage(browser);
    await page?.goto(`${cluster.nodes.get(1).url}#/${route}`);
    await page?.getByRole('heading', { level: 1 }).waitFor();
    await sleep(2_000); // the first queries are not part of the steady state
    const before = readCpuMs();
    await sleep(CPU_INTERVAL_MS);
    const used = readCpuMs().map((ms, index) => `node ${index + 1} ${ms - before[index]} ms`);
    const state = route ? `#/${route} open` : 'console closed';
    console.log(`CPU time in ${CPU_INTERVAL_MS / 1_000} s, ${state}: ${used.join(', ')}`);
    await page?.close();
  }
}

async function createPartitions(cluster) {
  const create = (name, count) => eventually(() => (
    cluster.dohle(['topic', 'create', name, '--partitions', String(count), '--if-not-exists'])));
  await create('large', Math.ceil(partitionCount / 2));
  let remaining = Math.floor(partitionCount / 2 / SMALL_TOPIC_PARTITIONS);
  await Promise.all(Array.from({ length: CONCURRENT_COMMANDS }, async () => {
    while (remaining > 0) await create(`small-${remaining--}`, SMALL_TOPIC_PARTITIONS);
  }));
  await waitUntilHealthy(cluster);
}

/** Measures the time from a navigation with an empty cache to the first frame that contains `selector`. */
async function measureLoad(label, browser, url, selector) {
  const durations = [];
  while (durations.length < PAGE_LOADS) {
    const page = await openPage(browser);
    await page.addInitScript((selector) => {
      const check = () => (document.querySelector(selector)
        ? setTimeout(() => (window.shownAt = performance.now())) // a timer runs after the frame has been painted
        : requestAnimationFrame(check));
      check();
    }, selector);
    await page.goto(url);
    durations.push(await eventually(async () => (await page.evaluate('window.shownAt')) ?? Promise.reject(label)));
    await page.close();
  }
  report(`from navigation to ${label}`, durations);
}

async function measureScrolling(label, browser, url) {
  const page = await openPage(browser);
  await page.goto(url);
  const durations = await page.getByRole('region', { name: label }).evaluate(async (list, frames) => {
    const times = [];
    while (times.length <= frames) {
      times.push(await new Promise(requestAnimationFrame));
      list.scrollTop += 100;
    }
    if (!list.scrollTop) throw new Error('the list is too short to scroll');
    return times.slice(1).map((time, index) => time - times[index]);
  }, SCROLL_FRAMES);
  report(`frame time while scrolling ${label}`, durations);
  await page.close();
}

async function main() {
  // The console would never show "Healthy" if this machine's own disk were nearly full.
  const flags = ['--set', 'dohle.findings.disk.min.free.percent=0'];
  const [cluster, browser] = await Promise.all([Cluster.start(binary, 3, flags), launchBrowser()]);
  const { url } = cluster.nodes.get(1);
  await measureAssets(cluster, browser);
  await measureFailovers(cluster, browser);
  await measureCpu(cluster, browser);

  console.log(`\nWith ${partitionCount} more partitions of three replicas each:`);
  await createPartitions(cluster);
  await measureLoad('the map', browser, `${url}#/cluster`, '.replicas');
  await measureLoad('the list of topics', browser, `${url}#/topics`, 'tbody a');
  await measureScrolling('Topics', browser, `${url}#/topics`);
  await measureScrolling('Partitions', browser, `${url}#/topics/large/partitions`);
  await measureCpu(cluster, browser);
  await browser.close();
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
