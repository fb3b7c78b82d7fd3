// Starts a cluster and a headless browser, for the console's tests and screenshots.
//
// With CONSOLE_FROM_SOURCE=1, the browser loads the console's files from src/web_console/assets instead of from the
// binary, so that a change to them needs no build.

const { execFile, execFileSync, spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const net = require('node:net');
const os = require('node:os');
const path = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');
const { chromium } = require('playwright-core');

const TIMEOUT_MS = 60_000;
const ASSETS = path.join(__dirname, '../../../src/web_console/assets');

/** Runs a program, and returns its standard output. */
function run(program, args, { input = '', env } = {}) {
  return new Promise((resolve, reject) => {
    const options = { env: { ...process.env, ...env }, timeout: TIMEOUT_MS, maxBuffer: 1 << 28 };
    const child = execFile(program, args, options, (error, output) => (error ? reject(error) : resolve(output)));
    child.stdin.on('error', () => {}).end(input); // the exit status reports why the program did not read its input
  });
}

/** Repeats `check` until it no longer throws, and returns its result. */
async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(50)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/** Finds free ports below the ephemeral range, where no outgoing connection takes them while a node is down. */
async function findPort() {
  for (;;) {
    const [port, server] = [10_000 + Math.floor(Math.random() * 9_000), net.createServer()];
    if (await once(server.listen(port, '127.0.0.1'), 'listening').catch(() => false)) return { port, server };
  }
}

class Cluster {
  dir = fs.mkdtempSync(path.join(os.tmpdir(), 'dohle-console-'));
  /** The nodes' addresses and processes, by node id. */
  nodes = new Map();

  /** Starts `count` nodes with the extra command-line arguments `flags`, and waits until they have formed a cluster. */
  static async start(binary, count, flags = []) {
    const cluster = Object.assign(new Cluster(), { binary: path.resolve(binary), flags });
    process.on('exit', () => cluster.stop());
    for (let id = 1; id <= count; id++) await cluster.reserve(id);
    cluster.seeds = [...cluster.nodes.values()].map((node) => node.peer).join();
    for (const id of cluster.nodes.keys()) cluster.spawn(id);
    await eventually(() => cluster.dohle(['cluster', 'status', '--wait', '--brokers', String(count)]));
    return cluster;
  }

  async reserve(id) {
    const found = await Promise.all([findPort(), findPort(), findPort()]);
    const [kafka, peer, admin] = found.map(({ port }) => `127.0.0.1:${port}`);
    this.nodes.set(id, { kafka, peer, admin, url: `http://${admin}/`, dataDir: path.join(this.dir, `n${id}`), found });
  }

  spawn(id) {
    const node = this.nodes.get(id);
    node.found.splice(0).forEach(({ server }) => server.close());
    const log = fs.openSync(`${node.dataDir}.log`, 'a');
    const args = ['server', '--node-id', id, '--seeds', this.seeds, '--data-dir', node.dataDir, '--listen', node.kafka,
      '--peer-listen', node.peer, '--admin-listen', node.admin, ...this.flags];
    // A node would reject the variables that control the tests, such as DOHLE_SEED, as unknown settings.
    node.process = spawn(this.binary, args.map(String), { env: {}, stdio: ['ignore', log, log] });
    fs.closeSync(log);
  }

  kill(id, signal = 'SIGKILL') {
    this.nodes.get(id).process.kill(signal);
  }

  /** Runs a `dohle` command against a node, as the operator on its machine. */
  dohle(args, { input, node = 1 } = {}) {
    const { admin, dataDir } = this.nodes.get(node);
    return run(this.binary, args, { input, env: { DOHLE_ADMIN: admin, DOHLE_DATA_DIR: dataDir } });
  }

  stop() {
    this.nodes.forEach((node) => node.process?.kill('SIGKILL'));
    fs.rmSync(this.dir, { recursive: true, force: true, maxRetries: 5 });
  }
}

function launchBrowser() {
  const executablePath = process.env.CHROMIUM ?? execFileSync('which', ['chromium'], { encoding: 'utf8' }).trim();
  return chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-quic'] });
}

/** Opens a tab. Its `errors` collect the page's exceptions and violations of the content security policy. */
async function openPage(browser, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, ignoreHTTPSErrors: true, ...options });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.errors = [];
  page.on('pageerror', (error) => page.errors.push(error.stack));
  page.on('console', (message) => /Content Security Policy/.test(message.text()) && page.errors.push(message.text()));
  if (process.env.CONSOLE_FROM_SOURCE) {
    await page.route(/\/console\/.*\.(js|css|svg)$/, (route) => (
      route.fulfill({ path: path.join(ASSETS, route.request().url().split('/console/')[1]) })));
  }
  return page;
}

// The handlers of the "exit" event stop the nodes, and a signal would otherwise skip them.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));

module.exports = { Cluster, eventually, launchBrowser, openPage, run, sleep };
