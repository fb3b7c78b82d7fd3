// Takes screenshots of the console on a cluster with sample data. It needs kcat.
//
//   browser.sh screenshots.js BINARY docs/images    regenerates the pictures in the documentation
//   browser.sh screenshots.js BINARY DIR --all      takes every page at two widths and in both themes, for a review

const { spawn } = require('node:child_process');
const path = require('node:path');
const { Cluster, eventually, launchBrowser, openPage, sleep } = require('./harness');

const [binary, directory, flag] = process.argv.slice(2);

const TOPICS = { orders: 12, payments: 6, 'page-views': 12, inventory: 3, 'audit-log': 3 };

const click = (page, name) => page.getByRole('button', { name, exact: true }).first().click();

/** Each picture's path, the steps that prepare it, and its theme if the documentation uses it. */
const PICTURES = {
  cluster: { path: 'cluster', theme: 'dark' },
  node: { path: 'cluster/1/disks' },
  replicas: { path: 'cluster/1/replicas' },
  topics: { path: 'topics' },
  deleted: { path: 'topics?show=deleted' },
  'create-topic': { path: 'topics', prepare: (page) => click(page, 'Create topic') },
  records: {
    path: 'topics/orders/records',
    theme: 'light',
    prepare: (page) => page.locator('.records summary').nth(1).click(),
  },
  partitions: { path: 'topics/orders/partitions' },
  consumers: { path: 'topics/orders/consumers' },
  settings: { path: 'topics/orders/settings' },
  groups: { path: 'groups' },
  group: { path: 'groups/billing', theme: 'light' },
  reset: { path: 'groups/reports', prepare: (page) => click(page, 'Reset offsets').then(() => click(page, 'Preview')) },
  transactions: { path: 'transactions' },
  history: { path: 'history', theme: 'dark', prepare: (page) => showFailure(page) },
  operations: { path: 'operations' },
  access: { path: 'access' },
};

async function showFailure(page) {
  await page.locator('summary', { hasText: 'was fenced' }).first().click();
  await page.getByText('Show on the map').click();
}

function order(number) {
  const items = [{ sku: `SKU-${1000 + ((number * 37) % 900)}`, quantity: 1 + (number % 3) }];
  const rest = JSON.stringify({ status: ['created', 'paid', 'shipped'][number % 3], total: (number % 9000) / 20, items });
  return `customer-${(number * 7919) % 1000}|{"order_id":${7_205_759_403_792_793_600n + BigInt(number)},${rest.slice(1)}\n`;
}

async function createSampleData(cluster) {
  const dohle = (command, input) => cluster.dohle(command.split(' '), { input });
  for (const [name, partitions] of Object.entries(TOPICS)) {
    await dohle(`topic create ${name} --partitions ${partitions} --config min.insync.replicas=2`);
    await dohle(`topic produce ${name} --key-separator |`, Array.from({ length: 200 * partitions }, (_, n) => order(n)).join(''));
  }
  await dohle('group reset reports --topic payments --to-offset 150 --execute');
  await dohle('topic create carts --partitions 3');
  await dohle('topic delete carts --yes');
  await dohle('user create billing');
  await dohle('acl grant billing --consumer --topic orders --group billing');

  const brokers = [...cluster.nodes.values()].map((node) => node.kafka).join();
  const kcat = (args) => {
    const child = spawn('kcat', ['-b', brokers, ...args.split(' ')], { stdio: ['pipe', 'ignore', 'ignore'] });
    process.on('exit', () => child.kill('SIGKILL'));
    return child;
  };
  ['a', 'b'].forEach((name) => kcat(`-X client.id=billing-${name} -X auto.offset.reset=earliest -G billing orders`));
  const producer = kcat('-P -t orders -K | -H source=checkout -X enable.idempotence=true -X linger.ms=20');
  let number = 0;
  setInterval(() => {
    const count = 40 + Math.round(10 * Math.sin(Date.now() / 3_000));
    producer.stdin.write(Array.from({ length: count }, () => order(number++)).join(''));
  }, 100);
}

async function main() {
  const [cluster, browser] = await Promise.all([Cluster.start(binary, 3), launchBrowser()]);
  await createSampleData(cluster);
  const page = await openPage(browser);
  await page.goto(cluster.nodes.get(1).url);
  const capture = async (name, theme) => {
    const variants = flag === '--all' ? [1440, 390].flatMap((width) => [[width, 'light'], [width, 'dark']]) : [[1440, theme]];
    for (const [width, colorScheme] of variants) {
      await page.setViewportSize({ width, height: name === 'cluster' ? 1000 : 900 });
      await page.emulateMedia({ colorScheme });
      const file = flag === '--all' ? `${name}-${width}-${colorScheme}.png` : `console-${name}.png`;
      await page.screenshot({ path: path.join(directory, file) });
    }
    await page.setViewportSize({ width: 1440, height: 900 });
  };

  // One node fails and recovers, and then another one stays down.
  await sleep(6_000);
  cluster.kill(2);
  await sleep(3_000);
  cluster.spawn(2);
  await eventually(() => cluster.dohle(['cluster', 'status', '--wait', '--brokers', '3']));
  await page.getByText('Recovery', { exact: true }).waitFor();
  await page.getByText('the preferred replica was in sync again').waitFor();
  await sleep(3_000);
  cluster.kill(3);
  await sleep(4_000);

  for (const [name, { path, prepare, theme }] of Object.entries(PICTURES)) {
    if (!theme && flag !== '--all') continue;
    await page.evaluate((path) => (location.hash = `#/${path}`), path);
    await prepare?.(page);
    await page.mouse.move(0, 0);
    await sleep(name === 'topics' || path.startsWith('topics/') ? 2_500 : 1_000); // a rate needs two samples
    await capture(name, theme);
    await page.keyboard.press('Escape');
    if (name === 'cluster') cluster.spawn(3);
  }
  if (flag === '--all') {
    await page.evaluate(() => (location.hash = '#/cluster'));
    [2, 3].forEach((id) => cluster.kill(id));
    await page.getByRole('alert').first().waitFor();
    await capture('no-quorum');
    cluster.kill(1);
    await page.getByText('Disconnected: ').waitFor();
    await capture('disconnected');
    await page.goto((await Cluster.start(binary, 1, ['--secure'])).nodes.get(1).url);
    await page.getByLabel('Password').waitFor();
    await capture('login');
  }
  if (page.errors.length) throw new Error(page.errors.join('\n'));
  await browser.close();
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
