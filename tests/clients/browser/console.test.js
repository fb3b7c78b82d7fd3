// Tests the web console in a browser, and compares what it shows with kcat and Kafka's tools.
//
//   browser.sh console.test.js BINARY
//
// The tests share a few clusters and run in order, because clusters and JVMs are slow to start. If CONSOLE_SCREENSHOTS
// names a directory, each view that is checked for accessibility is also saved there, in both themes.

const assert = require('node:assert/strict');
const { spawn } = require('node:child_process');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const { after, before, describe, it } = require('node:test');
const axe = require('axe-core');
const { Cluster, eventually, launchBrowser, openPage, run } = require('./harness');

const BINARY = process.argv[2];
const KAFKA_TOOLS = path.join(__dirname, '../kafka-tools.sh');
const SCREENSHOTS = process.env.CONSOLE_SCREENSHOTS;
const LOG_TAIL_LINES = 20;
/** The limit of the same name in src/admin/records.rs. */
const MAX_RECORD_READERS_PER_USER = 14;
/** The browser's time zone. It differs from UTC, so that a missing conversion is detected. */
const TIME_ZONE = { id: 'Asia/Kolkata', offsetMs: 330 * 60_000 };
/** The password of the users that the tests create. */
const PASSWORD = 'correct hörse:battery';

/** The cluster of the current suite, the arguments with which kcat connects to it, and the current test's tab. */
let browser, cluster, kcatArgs, page;
let screenshotCount = 0;
/** The tabs and background processes of the current test. */
const [tabs, children] = [[], []];

const words = (command) => (Array.isArray(command) ? command : command.split(' '));
const dohle = (command, input) => cluster.dohle(words(command), { input });
const kcat = (command, input) => run('kcat', [...kcatArgs, ...words(command)], { input });
const toLines = (text) => text.split('\n').filter(Boolean);
const toJsonLines = (items) => items.map((item) => `${JSON.stringify(item)}\n`).join('');
const toLocalTime = (ms) => new Date(ms + TIME_ZONE.offsetMs).toISOString().slice(0, -1);
const eventuallyEqual = (read, expected) => eventually(async () => assert.deepEqual(await read(), expected));

/** Starts a process that is killed when the test ends. Its `output` collects what it prints. */
function startProcess(program, args) {
  const child = Object.assign(spawn(program, args, { stdio: 'pipe' }), { output: '' });
  [child.stdout, child.stderr].forEach((stream) => stream.on('data', (data) => (child.output += data)));
  children.push(child);
  return child;
}

const killChildren = () => children.splice(0).forEach((child) => child.kill('SIGKILL'));
process.on('exit', killChildren);

/** Opens a tab at `url`, and makes it the one that the helpers below use. */
async function openTab(url) {
  page = await openPage(browser, { timezoneId: TIME_ZONE.id, reducedMotion: 'reduce' });
  tabs.push(page);
  await page.goto(url);
}

/** Defines a test that also fails if a page reports an error. A failure prints the page and the nodes' logs. */
function test(name, body) {
  it(name, async () => {
    try {
      await body();
      assert.deepEqual(tabs.flatMap((tab) => tab.errors), []);
    } catch (error) {
      for (const [id, { dataDir }] of cluster.nodes) {
        const lines = toLines(fs.readFileSync(`${dataDir}.log`, 'utf8')).slice(-LOG_TAIL_LINES);
        console.error(lines.map((line) => `node ${id}: ${line}`).join('\n'));
      }
      if (tabs.length && !page.isClosed()) console.error(page.url(), page.errors, await page.ariaSnapshot());
      throw error;
    } finally {
      killChildren();
      await Promise.all(tabs.splice(0).map((tab) => tab.close()));
    }
  });
}

/** Starts a cluster and a browser before the tests of a suite, and stops them afterwards. */
function useCluster(count, flags) {
  before(async () => {
    browser = await launchBrowser();
    cluster = await Cluster.start(BINARY, count, flags);
    kcatArgs = ['-b', cluster.nodes.get(1).kafka, '-m', '30'];
  });
  after(async () => {
    cluster?.stop();
    await browser?.close();
  });
}

const visit = (route) => page.goto(`${page.url().split('#')[0]}#/${route}`);
const dialog = () => page.getByRole('dialog');
const heading = (name) => page.getByRole('heading', { name, exact: true });
const alert = (hasText) => page.getByRole('alert').filter({ hasText });
const row = (table, hasText) => (
  page.getByRole('region', { name: table, exact: true }).getByRole('row').filter({ hasText }));
const click = (name, scope = page) => scope.getByRole('button', { name, exact: true }).click();
const follow = (name) => page.getByRole('link', { name, exact: true }).first().click();
const see = (text) => page.getByText(text).first().waitFor();
const readPage = () => page.locator('body').innerText();
const readStat = (label) => page.locator(`dt:text-is("${label}") + dd`).innerText();
const nodeCard = (id) => page.getByRole('listitem').filter({ has: heading(`Node ${id}`) });
const finding = (id) => page.getByRole('region', { name: 'Findings' }).getByRole('listitem')
  .filter({ has: page.getByText(id, { exact: true }) });
const readBadge = () => page.locator('.page-header .badge').allTextContents();

/** Enters values into the controls with the given labels. */
async function fill(scope, values) {
  for (const [label, value] of Object.entries(values)) {
    const control = scope.getByLabel(label, { exact: true });
    const isList = await control.evaluate((element) => element.tagName === 'SELECT');
    await (isList ? control.selectOption({ label: value }) : control.fill(String(value)));
  }
}

/** Fills in the open dialog, submits it, and waits until it has closed. */
async function submit(button, values = {}) {
  await fill(dialog(), values);
  await click(button, dialog());
  await dialog().waitFor({ state: 'hidden' });
}

/** Returns the texts of the named columns, for each row of a table. */
async function readTable(name, ...columns) {
  const table = page.getByRole('region', { name, exact: true }).getByRole('row');
  const [titles = [], ...rows] = await table.evaluateAll((rows) => (
    rows.map((row) => [...row.cells].map((cell) => cell.textContent.trim()))));
  return rows.map((cells) => columns.map((title) => cells[titles.indexOf(title)]));
}

/** Returns the listed records as "time|partition|offset|key|value". */
function readRecords() {
  return page.locator('.records summary').evaluateAll((summaries) => (
    summaries.map((summary) => [...summary.children].map((cell) => cell.textContent).join('|'))));
}

/** Returns the records that kcat reads, in the format of `readRecords`. */
async function consume(args) {
  const lines = toLines(await kcat([...words(args), '-C', '-e', '-q', '-Z', '-f', '%T|%p|%o|%k|%s\n']));
  const formatTime = (ms) => toLocalTime(Number(ms)).replace('T', ' ');
  return lines.map((line) => line.replace(/^\d+/, formatTime).replaceAll('NULL', 'null'));
}

/** Changes the selection of records, and waits until the page has finished reading exactly the expected ones. */
async function showRecords(selection, expected) {
  await fill(page, selection);
  await click('Show');
  const stop = page.getByRole('button', { name: 'Stop' });
  await eventuallyEqual(async () => [await stop.count(), await readRecords()], [0, expected]);
}

/** Expands the record that contains a text, and returns its key, value and header values. */
async function expandRecord(hasText) {
  const record = page.getByRole('group').filter({ hasText });
  await record.locator('summary').click();
  await record.locator('pre').first().waitFor();
  return record.locator('pre').allTextContents();
}

/** Returns the partitions that kcat lists, sorted by topic and index. */
async function listPartitions() {
  const topics = JSON.parse(await kcat('-L -J')).topics.sort((a, b) => a.topic.localeCompare(b.topic));
  return topics.flatMap(({ topic, partitions }) => partitions.map(({ partition, leader, replicas }) => (
    { topic, partition, leader, replicas: replicas.map(({ id }) => id) })));
}

/** Returns the number of leaders that the map shows on each node. */
async function readLeaders() {
  const captions = await page.getByText(/^Leads \d/).allTextContents();
  return captions.map((caption) => Number(caption.match(/\d+/)[0]));
}

/** Waits until the map agrees with kcat, and `check` accepts its numbers of leaders. Returns those numbers. */
function waitForMap(check) {
  return eventually(async () => {
    const partitions = await listPartitions();
    const leaders = [...cluster.nodes.keys()].map((id) => partitions.filter((it) => it.leader === id).length);
    assert.deepEqual(await readLeaders(), leaders);
    assert.ok(check(leaders), `unexpected numbers of leaders: ${leaders}`);
    return leaders;
  });
}

/** Returns the serious and critical accessibility violations of the current view, in both themes. */
async function findViolations() {
  await eventuallyEqual(() => page.getByRole('status', { name: 'Loading' }).count(), 0);
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe.source);
  const found = [];
  const view = `${++screenshotCount}${new URL(page.url()).hash.replace(/\W+/g, '-').slice(0, 60)}`;
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme });
    const violations = await page.evaluate(async () => {
      // The colours are not final during a transition.
      document.getAnimations().filter((it) => it instanceof CSSTransition).forEach((it) => it.finish());
      return (await window.axe.run({ resultTypes: ['violations'], preload: false })).violations;
    });
    const file = SCREENSHOTS && path.join(SCREENSHOTS, `${view}-${colorScheme}.png`);
    if (file) await page.screenshot({ path: file, fullPage: true });
    for (const { id, nodes } of violations.filter(({ impact }) => ['serious', 'critical'].includes(impact))) {
      found.push(`${new URL(page.url()).hash} ${colorScheme} ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
    }
  }
  return found;
}

describe('a secure cluster', () => {
  let adminPassword;
  const nodeFile = (name) => path.join(cluster.nodes.get(1).dataDir, name);
  const createUser = (name, ...flags) => dohle(['user', 'create', name, '--password-stdin', ...flags], PASSWORD);

  async function logIn(user, password) {
    await fill(page, { 'User name': user, Password: password });
    await click('Log in');
  }

  /** Opens a route over HTTPS, and logs in. */
  async function openAs(user, route) {
    await openTab(`https://${cluster.nodes.get(1).admin}/#/${route}`);
    await logIn(user, user === 'admin' ? adminPassword : PASSWORD);
    await see(`User:${user}`);
  }

  useCluster(1, ['--secure', '--set', 'group.initial.rebalance.delay.ms=0', '--set', 'offsets.topic.num.partitions=3']);
  before(async () => {
    const properties = await eventually(() => fs.readFileSync(nodeFile('client.properties'), 'utf8'));
    adminPassword = properties.match(/password="(.*)"/)[1];
    const settings = ['security.protocol=SASL_SSL', 'sasl.mechanism=SCRAM-SHA-512', 'sasl.username=admin',
      `sasl.password=${adminPassword}`, `ssl.ca.location=${nodeFile('ca.pem')}`];
    kcatArgs.push(...settings.flatMap((setting) => ['-X', setting]));
  });

  test('a login needs the right password, survives a reload, and ends with a logout', async () => {
    await openTab(`${cluster.nodes.get(1).url}#/topics`);
    await logIn('admin', 'wrong');
    await alert('The user name or password is wrong').waitFor();
    assert.deepEqual(await findViolations(), []);
    await logIn('admin', adminPassword);
    await heading('Topics').waitFor();
    await page.reload();
    await heading('Topics').waitFor();
    await click('Log out');
    await heading('Log in to Dohle').waitFor();
    await page.reload();
    await heading('Log in to Dohle').waitFor();
  });

  test('a user sees only permitted topics, and the admin sees users and ACLs', async () => {
    await createUser('alice');
    await dohle('acl grant alice --operation read,describe --topic articles');
    await dohle('topic create payroll --partitions 3');
    await dohle('topic produce payroll', 'salary\n');
    await dohle('topic create articles --partitions 1');
    await dohle('topic produce articles', 'headline\n');
    const assertHidden = async () => assert.doesNotMatch(await readPage(), /payroll|salary/);

    await openAs('alice', 'topics/articles');
    await see('headline');
    // The page has received this change of the hidden topic once it lists the later topic.
    await dohle('topic add-partitions payroll --total 4');
    await dohle('acl grant alice --operation describe --topic weather');
    await dohle('topic create weather --partitions 1');
    await follow('Topics');
    await eventuallyEqual(() => readTable('Topics', 'Name'), [['articles'], ['weather']]);
    for (const name of ['Cluster', 'History']) {
      await follow(name);
      await heading(name).waitFor();
      await see('Topic articles was created');
      await eventuallyEqual(readLeaders, [2]);
      await assertHidden();
    }
    await visit(`history?at=${Date.now()}`);
    await see('The cluster at');
    await eventuallyEqual(readLeaders, [2]);
    await visit('history?topic=payroll');
    await see('lacks the Describe permission on topic payroll');
    await visit('topics/payroll/records?from=oldest');
    await see('This topic does not exist, or you may not see it');
    assert.doesNotMatch(await readPage(), /salary/);
    await visit('topics/weather/records');
    await alert(/weather/).waitFor();
    for (const [name, sections] of [['Operations', 1], ['Access', 2], ['Audit', 1]]) {
      await follow(name);
      await heading(name).waitFor();
      await eventuallyEqual(() => page.getByText('You do not have access').count(), sections);
      assert.equal(await page.getByRole('main').getByRole('button').count(), 0);
    }

    await openAs('admin', 'topics/payroll');
    await see('salary');
    await follow('History');
    await page.getByText('Topic payroll grew to 4 partitions').first().click();
    await page.locator('details[open] pre', { hasText: 'Topic payroll grew to 4 partitions' }).waitFor();
    await follow('Access');
    await eventuallyEqual(() => readTable('Users', 'Name'), [['admin'], ['alice']]);
    const readAcls = async () => (await readTable('ACLs', 'Principal', 'Effect', 'Operation', 'Resource'))
      .map((cells) => cells.join(' ').toLowerCase()).sort();
    const acls = ['describe topic articles', 'describe topic weather', 'read topic articles'];
    await eventuallyEqual(readAcls, acls.map((acl) => `user:alice allow ${acl}`));
  });

  test('a topic is created, changed, written and deleted', async () => {
    const listOwn = async () => (await listPartitions()).filter(({ topic }) => topic === 'orders');
    await openAs('admin', 'topics');
    await click('Create topic');
    await submit('Create', { Name: 'orders', Partitions: 2, Settings: 'max.message.bytes=200000' });
    await heading('orders').waitFor();
    await eventuallyEqual(async () => (await listOwn()).length, 2);

    await follow('Settings');
    await row('Settings', 'max.message.bytes').getByText('200000').waitFor();
    await click('Edit', row('Settings', 'max.message.bytes'));
    await fill(dialog(), { Value: 'large' });
    await click('Save', dialog());
    await alert('max.message.bytes').waitFor();
    await submit('Save', { Value: 1000 });
    await row('Settings', 'max.message.bytes').getByText('1000', { exact: true }).waitFor();
    await assert.rejects(kcat('-P -t orders', 'x'.repeat(2_000)), /too large/);

    await click('Add partitions');
    await submit('Add', { 'New total': 3 });
    await eventuallyEqual(() => readStat('Partitions'), '3');
    await follow('Records');
    await see('No records found');
    await click('Produce');
    await submit('Produce', { Key: 'käse', Value: 'paid', Partition: 2, Headers: 'source=shop' });
    assert.equal(await kcat('-C -t orders -e -q -f %p|%o|%k|%s|%h'), '2|0|käse|paid|source=shop');
    await eventuallyEqual(readRecords, await consume('-t orders'));
    await follow('Partitions');
    const expected = (await listOwn()).map((it) => [it.partition, it.leader, it.partition === 2 ? 1 : 0].map(String));
    await eventuallyEqual(() => readTable('Partitions', 'Partition', 'Leader', 'End offset'), expected);

    await click('Delete');
    await fill(dialog(), { "Type the topic's name to confirm": 'order' });
    await click('Delete', dialog());
    await alert('The name does not match').waitFor();
    assert.equal((await listOwn()).length, 3);

    // The page does not notice that the topic is created again, but the node does.
    await page.evaluate(() => {
      Object.defineProperty(document, 'hidden', { value: true, configurable: true });
      document.dispatchEvent(new Event('visibilitychange'));
    });
    await dohle('topic delete orders --yes');
    await dohle('topic create orders --partitions 1');
    await fill(dialog(), { "Type the topic's name to confirm": 'orders' });
    await click('Delete', dialog());
    await alert('created again').waitFor();
    assert.equal((await listOwn()).length, 1);

    await page.reload();
    await click('Delete');
    await submit('Delete', { "Type the topic's name to confirm": 'orders' });
    await heading('Topics').waitFor();
    await row('Topics', 'orders').waitFor({ state: 'hidden' });
    await eventuallyEqual(listOwn, []);
  });

  test('a deleted topic is restored under its name, under another one, or in place of a new topic', async () => {
    const readValues = (topic) => dohle(`topic consume ${topic}`);
    const createWith = async (value) => {
      await dohle('topic create carts --partitions 1');
      await dohle('topic produce carts', value);
    };
    const openDialog = async () => {
      await visit('topics?show=deleted&filter=carts');
      await eventuallyEqual(() => readTable('Deleted topics', 'Name', 'Partitions'), [['carts', '1']]);
      await click('Restore');
    };
    await createWith('original\n');
    await dohle('topic delete carts --yes');
    await openAs('admin', 'topics/carts');
    await follow('restore it');
    await row('Deleted topics', 'carts').waitFor();
    assert.deepEqual(await findViolations(), []);
    await openDialog();
    await submit('Restore');
    await eventuallyEqual(() => readValues('carts'), 'original\n');

    await dohle('topic delete carts --yes');
    await createWith('accident\n');
    await openDialog();
    await see('Another topic is named carts');
    assert.ok(await dialog().getByRole('button', { name: 'Restore' }).isDisabled(), 'replacing should need consent');
    await dialog().getByLabel('Replace the existing topic').check();
    assert.deepEqual(await findViolations(), []);
    await submit('Replace');
    await eventuallyEqual(() => readValues('carts'), 'original\n');

    await openDialog();
    await submit('Restore', { 'Restore as': 'carts-rescued' });
    await heading('carts-rescued').waitFor();
    await eventuallyEqual(() => readValues('carts-rescued'), 'accident\n');
    assert.equal(await readValues('carts'), 'original\n');

    // The consumers of a topic that had the name in between cannot be found, so the operator must vouch for them.
    await dohle('topic delete carts --yes');
    await createWith('accident\n');
    await dohle('topic delete carts --purge --yes');
    await openDialog();
    const consent = dialog().getByLabel('I have stopped all consumers of carts');
    await consent.waitFor();
    assert.ok(await dialog().getByRole('button', { name: 'Restore' }).isDisabled(), 'restoring should need consent');
    await consent.check();
    await submit('Restore');
    await eventuallyEqual(() => readValues('carts'), 'original\n');
  });

  test('records are found by search, offset and time, and by a tail', async () => {
    // The time field omits the seconds if they are zero.
    const firstMs = Math.floor(Date.now() / 60_000) * 60_000 - 3_630_000;
    const records = Array.from({ length: 10 }, (_, offset) => ({
      key: offset === 2 ? 'a needle' : `key ${offset}`,
      value: offset === 4 ? 'a needle' : `value ${offset}`,
      headers: [{ key: 'trace', value: offset === 6 ? 'a needle' : 'none' }],
      timestamp_ms: firstMs + offset * 60_000,
    }));
    await dohle('topic create events --partitions 1');
    await dohle('topic produce events --input json', toJsonLines(records));
    const all = await consume('-t events');
    assert.equal(all.length, records.length);

    await openAs('admin', 'topics/events');
    await eventuallyEqual(readRecords, [...all].reverse());
    await showRecords({ 'Search for': 'needle' }, [all[2], all[4], all[6]]);
    await showRecords({ 'Search in': 'Keys' }, [all[2]]);
    await showRecords({ 'Search in': 'Values' }, [all[4]]);
    await showRecords({ 'Search in': 'Headers' }, [all[6]]);
    await showRecords({ 'Search for': '', 'Start at': 'Offset', Offset: 7 }, all.slice(7));
    const time = firstMs + 4 * 60_000 + 1_000;
    assert.deepEqual(await consume(`-t events -o s@${time}`), all.slice(5));
    await showRecords({ 'Start at': 'Time', Time: toLocalTime(time).slice(0, 19) }, all.slice(5));
    await page.reload();
    await eventuallyEqual(readRecords, all.slice(5));

    await fill(page, { 'Start at': 'Live tail' });
    await click('Show');
    await see('Waiting for records');
    // The page does not reveal when the node has looked up the end offset, so the first records may precede the tail.
    await eventually(async () => {
      await kcat('-P -t events -k early', 'record\n');
      assert.notDeepEqual(await readRecords(), []);
    });
    await dohle('topic produce events --input json', toJsonLines([{ key: 'future', timestamp_ms: Date.now() + 1e6 }]));
    await kcat('-P -t events -k late', 'record\n');
    await eventuallyEqual(async () => (await readRecords())[0], (await consume('-t events')).at(-1));
    assert.deepEqual((await readRecords()).filter((record) => all.includes(record)), []);
  });

  test('large numbers and binary data are exact on the page and in an export', async () => {
    await Promise.all(['exact', 'copy'].map((name) => dohle(`topic create ${name} --partitions 2`)));
    const binary = Buffer.from([0x00, 0xff, 0xfe, 0x80, 0x41]);
    await kcat('-P -t exact -p 0 -k numbers -H a=1 -H a=2', '{"id":9007199254740993,"min":-9223372036854775808}\n');
    await kcat('-P -t exact -p 1 -k binary', binary);
    await kcat('-P -t exact -p 1 -K : -Z', 'tombstone:\n');

    await openAs('admin', 'topics/exact');
    const indented = '{\n  "id": 9007199254740993,\n  "min": -9223372036854775808\n}';
    assert.deepEqual(await expandRecord('numbers'), ['numbers', indented, '1', '2']);
    assert.match((await expandRecord('binary'))[1], /^000000 {2}00 ff fe 80 41 +\.{4}A$/);
    assert.deepEqual(await expandRecord('tombstone'), ['tombstone', 'null']);

    const [download] = await Promise.all([page.waitForEvent('download'), click('Export')]);
    await dohle('topic produce copy --input json', fs.readFileSync(await download.path()));
    const dump = async (topic) => toLines(await kcat(`-C -t ${topic} -e -q -f %T|%p|%k|%S|%s|%h\n`)).sort();
    assert.deepEqual(await dump('copy'), await dump('exact'));
    // The dump is decoded as UTF-8, which loses invalid bytes.
    assert.ok((await dohle('topic consume copy -o json')).includes(`"value_base64":"${binary.toString('base64')}"`));
  });

  test("a group's lag agrees with kafka-consumer-groups before and after a reset", async () => {
    await dohle('topic create invoices --partitions 2');
    await kcat('-P -t invoices -p 0', 'invoice\n'.repeat(10));
    await kcat('-P -t invoices -p 1', 'invoice\n'.repeat(20));
    await dohle('group reset billing --topic invoices --to-offset 7 --execute --yes');
    const describeGroup = async () => {
      const output = await run(KAFKA_TOOLS, ['kafka-consumer-groups', '--describe', '--group', 'billing',
        '--bootstrap-server', cluster.nodes.get(1).kafka, '--command-config', nodeFile('client.properties')]);
      const rows = toLines(output).map((line) => line.split(/\s+/)).filter(([group]) => group === 'billing');
      return rows.map(([, topic, partition, ...rest]) => [`${topic}-${partition}`, ...rest.slice(0, 3)]).sort();
    };
    const readOffsets = () => readTable('Offsets', 'Partition', 'Committed', 'End offset', 'Lag');

    await openAs('admin', 'groups');
    await eventuallyEqual(() => readTable('Groups', 'Group', 'Lag'), [['billing', '16']]);
    await follow('billing');
    const initial = [['invoices-0', '7', '10', '3'], ['invoices-1', '7', '20', '13']];
    await eventuallyEqual(readOffsets, initial);
    await click('Reset offsets');
    await fill(dialog(), { 'Reset to': 'Shift by', Records: -5 });
    await click('Preview', dialog());
    const preview = [['7', '2', '8'], ['7', '2', '18']];
    await eventuallyEqual(() => readTable('New offsets', 'Now', 'New', 'New lag'), preview);
    assert.deepEqual(await describeGroup(), initial, 'the preview should change nothing');
    assert.deepEqual(await findViolations(), []);

    // The previewed offsets apply, even if a shift would now give others.
    await dohle('group reset billing --topic invoices --to-offset 9 --execute --yes');
    await submit('Reset');
    const final = [['invoices-0', '2', '10', '8'], ['invoices-1', '2', '20', '18']];
    await eventuallyEqual(readOffsets, final);
    assert.equal(await readStat('Lag in records'), '26');
    assert.deepEqual(await describeGroup(), final);
  });

  test('a share group shows its members and its dead-letter problem, and can be reset', async () => {
    await dohle('topic create tasks --partitions 1');
    await kcat('-P -t tasks', 'task\n'.repeat(5));
    await dohle('config set --group queue share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.gone');
    await dohle('topic consume tasks --share-group queue --limit 3');
    const readOffsets = () => readTable('Offsets', 'Partition', 'Committed', 'End offset', 'Lag');
    await openAs('admin', 'groups');
    await follow('queue');
    await eventuallyEqual(readOffsets, [['tasks-0', '3', '5', '2']]);
    await see(/drops its dead letters, because topic dlq.gone does not exist/);
    await click('Reset offsets');
    await fill(dialog(), { 'Reset to': 'Shift by', Records: -2 });
    await click('Preview', dialog());
    await submit('Reset');
    await eventuallyEqual(readOffsets, [['tasks-0', '1', '5', '4']]);

    const { admin, dataDir } = cluster.nodes.get(1);
    const command = [BINARY, ...words('topic consume tasks --share-group queue --follow')];
    [1, 2].forEach(() => startProcess('env', [`DOHLE_ADMIN=${admin}`, `DOHLE_DATA_DIR=${dataDir}`, ...command]));
    await eventuallyEqual(() => readTable('Members', 'Assignment'), [['tasks-0'], ['tasks-0']]);
  });

  /** Starts a consumer that stays in its group for five minutes even if it is frozen. */
  function startMember(group, clientId, topic) {
    const settings = ['-X', `client.id=${clientId}`, '-X', 'session.timeout.ms=300000'];
    return startProcess('kcat', [...kcatArgs, ...settings, '-G', group, topic]);
  }

  test('a stuck group shows the member for which it waits', async () => {
    await dohle('topic create jobs --partitions 2');
    const frozen = startMember('workers', 'frozen', 'jobs');
    await openAs('admin', 'groups');
    await eventually(() => assert.match(frozen.output, /assigned: jobs/));
    frozen.kill('SIGSTOP');
    startMember('workers', 'second', 'jobs');
    await follow('workers');
    await see('The group has been rebalancing for');
    await see(/because member second \(.*\) joined the group/);
    await see(/It is waiting for frozen \(.*\) to rejoin/);
    assert.deepEqual(await findViolations(), []);
    frozen.kill('SIGCONT');
    await see(/^Stable$/);
    await page.getByText('The group has been rebalancing for').waitFor({ state: 'hidden' });
  });

  test('HTML in records and names is displayed as text', async () => {
    const html = (label) => `"><img src=x onerror=alert(1)><script>alert(/${label}?#%/)</script>`;
    const assertText = async (...labels) => {
      for (const label of labels) await see(html(label));
      assert.equal(await page.locator('body script, img[src=x]').count(), 0);
    };
    await createUser(html('user'));
    await dohle(['acl', 'grant', html('user'), '--operation', 'read', '--group', html('acl')]);
    await dohle('topic create __proto__ --partitions 1');
    const headers = [{ key: html('name'), value: html('header') }];
    const records = [{ key: html('key'), value: html('value'), headers }, { value: '{"__proto__":"<b>bold</b>"}' }];
    await dohle('topic produce __proto__ --input json', toJsonLines(records));
    startMember(html('group'), html('client'), '__proto__');

    await openAs('admin', 'topics');
    await follow('__proto__');
    assert.deepEqual(await expandRecord(html('key')), ['key', 'value', 'header'].map(html));
    assert.deepEqual(await expandRecord('bold'), ['null', '{\n  "__proto__": "<b>bold</b>"\n}']);
    await assertText('name');
    await eventuallyEqual(() => readStat('Records (at most)'), '2');
    await follow('Groups');
    await follow(html('group'));
    await heading(html('group')).waitFor();
    await assertText('client');
    await follow('Access');
    await assertText('user', 'acl');
    await follow('Audit');
    await assertText('user');
    await follow('History');
    await assertText('user');
    await click('Log out');
    await logIn(html('user'), PASSWORD);
    await heading('History').waitFor();
    await assertText('user');
  });

  test('a tail or a search ends on the node when it is stopped or its tab is closed', async () => {
    const properties = path.join(cluster.dir, 'reader.properties');
    await createUser('reader', '--client-properties', properties);
    await dohle('acl grant reader --operation read,describe --topic feed');
    await dohle('topic create feed --partitions 1');
    await dohle('topic produce feed', 'first\n');
    const read = ['topic', 'consume', 'feed', '--admin', cluster.nodes.get(1).admin, '--command-config', properties];

    // Commands occupy all of the user's readers but one, so another command succeeds only while the page has none.
    for (let count = 1; count < MAX_RECORD_READERS_PER_USER; count++) {
      const follower = startProcess(cluster.binary, [...read, '--follow']);
      await eventually(() => assert.match(follower.output, /first/));
    }
    await openAs('reader', 'topics');
    const endings = [['', () => click('Stop')], ['x', () => follow('Partitions')], ['y', () => page.close()]];
    for (const [search, end] of endings) {
      // The node may release the previous command's reader only after that command has exited.
      await eventually(async () => {
        await follow('Topics');
        await heading('Topics').waitFor();
        const route = `topics/feed/records?from=tail&search=${search}`;
        const [response] = await Promise.all([page.waitForResponse(/Consume$/), visit(route)]);
        assert.equal(response.headers()['grpc-status'], undefined);
      });
      await assert.rejects(dohle(read), /uses \d+ record readers/);
      await end();
      await eventually(() => dohle(read));
    }
  });

  test('the audit page filters events, and shows new ones', async () => {
    await dohle('topic create ledger-1 --partitions 1');
    await openAs('admin', 'cluster');
    await page.keyboard.type('gu');
    await heading('Audit').waitFor();
    await page.getByLabel('Category').selectOption('change');
    await page.getByRole('searchbox', { name: 'Resource' }).fill('ledger-');
    await page.keyboard.press('Enter');
    const readTopics = async () => (await readTable('Audit events', 'Resource')).map(([it]) => it.match(/ledger-\d/)?.[0]);
    await eventuallyEqual(readTopics, ['ledger-1']);
    await dohle('topic create ledger-2 --partitions 1');
    await eventuallyEqual(readTopics, ['ledger-2', 'ledger-1']);
    await page.getByRole('combobox', { name: 'Result' }).selectOption('denied');
    await see('No events match');
  });

  test('the keyboard opens pages, the search and the help', async () => {
    await openAs('admin', 'cluster');
    for (const name of ['Consumer groups', 'Schemas', 'History', 'Operations', 'Access', 'Cluster', 'Topics']) {
      await page.keyboard.type(`g${name.split(' ').at(-1)[0].toLowerCase()}`);
      await heading(name).waitFor();
    }
    await page.keyboard.type('gx');
    await heading('Transactions').waitFor();
    await page.keyboard.type('gm');
    await see('No mirrors');
    await page.keyboard.type('gt');
    await heading('Topics').waitFor();
    await page.keyboard.press('?');
    await page.getByRole('dialog', { name: 'Keyboard shortcuts' }).waitFor();
    await page.keyboard.press('Escape');
    await dialog().waitFor({ state: 'hidden' });
    // Shortcuts have no effect in a text box.
    await page.keyboard.type('/gc?');
    await see('No topic matches the filter');
    assert.equal(await page.getByLabel('Filter topics').inputValue(), 'gc?');
  });

  test('no page has a serious accessibility violation', async () => {
    await dohle('topic create audit --partitions 1');
    await dohle('topic produce audit --header source=shop', '{"text":"a","number":1}\n');
    await dohle('group reset auditors --topic audit --to-earliest --execute --yes');
    await openAs('admin', 'topics/audit/records');
    await expandRecord('number');
    const violations = await findViolations();
    // Each route has a text that appears once its data has been loaded.
    const routes = {
      'topics/audit/partitions': 'End offset',
      'topics/audit/consumers': 'auditors',
      'topics/audit/settings?filter=retention': 'retention.ms',
      'topics/audit/history': 'topic audit',
      topics: 'Largest lag',
      groups: 'auditors',
      'groups/auditors': 'audit-0',
      'history?topic=audit': 'topic audit',
      operations: 'Peer address',
      access: 'Mechanisms',
      'audit?resource=audit': 'User:',
      schemas: '--schema-registry-listen',
      transactions: 'No transactions yet',
      'cluster/1/disks': '% used',
      'cluster/1/replicas': 'audit-0',
      'cluster/1/settings?filter=retention': 'log.retention.bytes',
      cluster: 'Recent changes',
    };
    for (const [route, text] of Object.entries(routes)) {
      await visit(route);
      await see(text);
      violations.push(...await findViolations());
    }
    assert.deepEqual(violations, []);
  });
});

describe('an open node with a schema registry', () => {
  const open = (route) => openTab(`${cluster.nodes.get(1).url}#/${route}`);
  const register = (subject, name, fields, flags = []) => (
    dohle(['schema', 'register', subject, '-t', 'avro', ...flags], JSON.stringify({ type: 'record', name, fields })));
  const readLines = async (tag) => (await page.locator(tag).allTextContents()).map((it) => it.replace(/ +/, ' '));

  const settings = ['dohle.findings.group.stall.ms=1000', 'dohle.findings.transaction.ms=1000',
    'group.initial.rebalance.delay.ms=0', 'offsets.topic.num.partitions=3', 'transaction.state.log.num.partitions=3'];
  useCluster(1, ['--schema-registry-listen', '127.0.0.1:0', ...settings.flatMap((setting) => ['--set', setting])]);

  test('a subject shows its versions, references and differences', async () => {
    await open('schemas');
    await see('No schemas yet');
    await register('shop/money', 'Money', [{ name: 'cents', type: 'long' }]);
    for (const type of ['int', 'long']) {
      const fields = [{ name: 'id', type }, { name: 'total', type: 'Money', doc: '<b>net</b>' }];
      await register('orders-value', 'Order', fields, ['--reference', 'Money=shop/money:1']);
    }
    await page.reload();
    await eventuallyEqual(() => readTable('Subjects', 'Subject', 'Type', 'Compatibility', 'Version', 'Id'), [
      ['orders-value', 'Avro', 'BACKWARD', '2', '3'], ['shop/money', 'Avro', 'BACKWARD', '1', '1']]);
    const violations = await findViolations();
    await follow('orders-value');
    await see('"doc": "<b>net</b>"');
    await fill(page, { Version: '1 (id 2)' });
    await see('"type": "int"');
    violations.push(...await findViolations());
    await fill(page, { 'Compare with': '2 (id 3)' });
    await see('From version 1 to 2: 1 line added, 1 removed');
    assert.deepEqual([await readLines('del'), await readLines('ins')], [['- "type": "int"'], ['+ "type": "long"']]);
    violations.push(...await findViolations());
    await follow('shop/money');
    await see('"name": "cents"');
    assert.deepEqual(violations, []);

    await follow('Topics');
    await see('No topics yet');
    await page.getByLabel('Show internal topics').check();
    await row('Topics', '_schemas').waitFor();
  });

  test('a diff keeps common lines, and replaces a block that is too large to compare', async () => {
    await open('schemas');
    const diff = (...texts) => page.evaluate(async (texts) => {
      const { diffLines } = await import('./console/lib/diff.js');
      return diffLines(...texts.map((text) => [...text])).flat().join('');
    }, texts);
    assert.equal(await diff('abcde', 'axcdye'), ' a-b+x c d+y e');
    assert.equal(await diff('aa', 'aaa'), ' a a+a');
    const common = 'c'.repeat(3_000);
    assert.equal(await diff(`a${common}a`, `b${common}b`), `-a${'-c'.repeat(3_000)}-a+b${'+c'.repeat(3_000)}+b`);
  });

  test('a record with a schema id is shown as JSON, and links to its schema', async () => {
    await register('events-value', 'Event', [{ name: 'count', type: 'long' }]);
    await dohle('topic create events --partitions 1');
    await dohle('topic produce events --value-schema events-value', '{"count":9007199254740993}\n');
    await dohle('topic produce events --input json', '{"value_base64":"AAAAAGP/"}\n');
    await open('topics/events/records?from=oldest');
    const readValues = async () => (await readRecords()).map((record) => record.split('|').at(-1));
    await eventuallyEqual(readValues, ['{"count":9007199254740993}', '00 00 00 00 63 ff']);
    assert.equal((await expandRecord('count'))[1], '{\n  "count": 9007199254740993\n}');
    assert.deepEqual(await findViolations(), []);
    const [download] = await Promise.all([page.waitForEvent('download'), click('Export')]);
    const parse = (text) => toLines(text).map((line) => JSON.parse(line));
    const exported = fs.readFileSync(await download.path(), 'utf8');
    assert.deepEqual(parse(exported), parse(await dohle('topic consume events -o json')));
    await fill(page, { 'Values as': 'Hex' });
    await eventually(async () => assert.match((await readValues())[0], /^00 00 00 00 /));
    await page.getByRole('link', { name: /^Schema \d+$/ }).click();
    await follow('Version 1 of events-value');
    await heading('events-value').waitFor();
  });

  test("a record is produced with its topic's schema, and is found by its decoded value", async () => {
    const status = { type: 'enum', name: 'Status', symbols: ['OPEN', 'PAID'] };
    await register('bills-value', 'Bill', [{ name: 'status', type: status }]);
    await dohle('topic create bills --partitions 1');
    await dohle('topic produce bills --value-schema bills-value', '{"status":"OPEN"}\n');
    await open('topics/bills');
    await click('Produce');
    await eventuallyEqual(() => dialog().getByLabel('Value schema').inputValue(), 'bills-value');
    await fill(dialog(), { Value: '{"status":"LOST"}' });
    await click('Produce', dialog());
    await dialog().getByRole('alert').waitFor();
    assert.deepEqual(await findViolations(), []);
    await submit('Produce', { Value: '{"status":"PAID"}' });
    // Avro stores only the index of the symbol, after the five bytes that name the schema.
    assert.equal(await kcat('-C -t bills -e -q -f %S,'), '6,6,');

    await fill(page, { 'Search for': 'PAID' });
    await click('Show');
    await see('searched 2');
    await eventuallyEqual(async () => (await readRecords()).map((it) => it.split('|').at(-1)), ['{"status":"PAID"}']);

    await click('Produce');
    await submit('Produce', { 'Value schema': 'None', Value: 'raw' });
    assert.equal(await kcat('-C -t bills -o 2 -e -q'), 'raw\n');
  });

  test('a group that a transaction blocks is marked, and recovers when that is aborted', async () => {
    await dohle('topic create ledger --partitions 1');
    await kcat('-P -t ledger', 'before\n');
    const consumer = startProcess('kcat', [...kcatArgs, ...words('-u -X auto.offset.reset=earliest -G audits ledger')]);
    await eventually(async () => assert.match(await dohle('group describe audits -o json'), /"committed": ?1\b/));

    // kcat reads its input in blocks, and commits when the input ends.
    const options = '-P -t ledger -X transactional.id=writer -X transaction.timeout.ms=600000';
    startProcess('kcat', [...kcatArgs, ...words(options)]).stdin.write('pending\n'.repeat(1_000));
    await open('transactions');
    await eventuallyEqual(() => readTable('Transactions', 'Transactional id', 'State'), [['writer', 'Ongoing']]);
    assert.deepEqual(await findViolations(), []);
    await follow('writer');
    await eventuallyEqual(() => readTable('Partitions', 'Partition', 'First offset'), [['ledger-0', '1']]);
    await kcat('-P -t ledger', 'after\n');

    await follow('Groups');
    await eventuallyEqual(() => readTable('Groups', 'Group', 'State'), [['audits', 'Group blocked']]);
    await follow('audits');
    await eventuallyEqual(readBadge, ['Group blocked']);
    // The finding has another command until the coordinator has reported the transaction.
    await finding('group_blocked').getByRole('link', { name: 'writer' }).waitFor();
    await page.context().grantPermissions(['clipboard-read', 'clipboard-write']);
    await click('Copy', finding('group_blocked'));
    const readClipboard = () => page.evaluate(() => navigator.clipboard.readText());
    await eventuallyEqual(readClipboard, 'dohle transaction describe writer');
    assert.deepEqual(await findViolations(), []);

    await finding('group_blocked').getByRole('link', { name: 'writer' }).click();
    await heading('writer').waitFor();
    await finding('group_blocked').waitFor();
    assert.deepEqual(await findViolations(), []);
    await click('Abort');
    await submit('Abort');
    await eventually(() => assert.match(consumer.output, /after/));
    assert.doesNotMatch(consumer.output, /pending/);
    await follow('Groups');
    await eventuallyEqual(() => readTable('Groups', 'Group', 'State'), [['audits', 'Stable']]);
  });

  test("a node's page shows its disks, replicas and settings, and the map hides internal topics", async () => {
    const partitions = await listPartitions();
    const own = partitions.filter(({ topic }) => !topic.startsWith('_'));
    await open('cluster');
    await eventuallyEqual(readLeaders, [own.length]);
    await eventuallyEqual(() => readStat('Partitions'), String(partitions.length));
    await see(`The cards leave out ${partitions.length - own.length} internal partition`);
    await page.getByLabel('Show internal topics').check();
    await eventuallyEqual(readLeaders, [partitions.length]);
    assert.ok(partitions.length > own.length);
    await nodeCard(1).getByText(/\d+% used/).waitFor();

    await follow('Node 1');
    await eventuallyEqual(() => readTable('Disks', 'Replicas'), [[String(partitions.length)]]);
    await follow('Replicas');
    const replicas = own.map(({ topic, partition }) => [`${topic}-${partition}`, 'Leader']);
    await eventuallyEqual(() => readTable('Replicas', 'Partition', 'Role'), replicas);
    await row('Replicas', 'ledger-0').getByText(cluster.nodes.get(1).dataDir).waitFor();

    await follow('Settings');
    await fill(page, { 'Filter settings': 'max.connections.per.ip' });
    await click('Edit', row('Settings', /max\.connections\.per\.ip(?!\.)/));
    await submit('Save', { Value: 4321 });
    await row('Settings', '4321').getByText('Node', { exact: true }).waitFor();
  });

  test('the charts start with the traffic from before the page was opened', async () => {
    // The page loads the history only when it opens, and the broker adds a sample only every ten seconds.
    await open('topics');
    await eventually(async () => assert.ok(await page.evaluate(async () => {
      const { call } = await import('./console/lib/api.js');
      const { brokers } = await call('Cluster/DescribeTraffic', { includeHistory: true });
      return brokers.some(({ history }) => history.some((sample) => sample.recordsIn > 0));
    }), 'a sample should have records'));
    await open('cluster');
    // The earlier tests produced the records. Samples that the page takes itself would all be zero.
    await page.getByRole('figure').filter({ hasText: 'Records per second' }).getByText(/^Peak (?!0$)/).waitFor();

    // Two brokers take their samples at different moments, and one of them was frozen for an interval.
    const points = await page.evaluate(async () => {
      const { mergeHistories } = await import('./console/lib/charts.js');
      const sample = ([ageMs, durationMs, recordsIn, produceLatencyCounts]) => (
        { ageMs, durationMs, recordsIn, produceLatencyCounts, underReplicatedPartitions: 1n });
      const brokers = [
        [[12_000n, 10_000n, 100n, [500n]], [2_000n, 10_000n, 200n, [1n]]],
        [[7_000n, 20_000n, 20n, [0n, 1n]]],
      ].map((history) => ({ history: history.map(sample) }));
      return mergeHistories({ brokers, latencyBoundsSeconds: [0.001, 0.01], time: 100_000 });
    });
    assert.deepEqual(points, [
      { time: 83_000, records: 11, underReplicated: 2, latencyMs: 1 },
      { time: 93_000, records: 21, underReplicated: 2, latencyMs: 10 },
    ]);
  });
});

describe('an open node with a remote store', () => {
  const open = (route) => openTab(`${cluster.nodes.get(1).url}#/${route}`);
  const readStats = (...labels) => Promise.all(labels.map(readStat));
  const describePartition = async (on, topic) => (
    JSON.parse(await on.dohle(['topic', 'describe', topic, '-o', 'json'])).partitions[0]);

  const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'dohle-store-'));
  const store = path.join(dir, 'store');
  fs.mkdirSync(store);
  process.on('exit', () => fs.rmSync(dir, { recursive: true, force: true, maxRetries: 5 }));
  useCluster(1, ['--set', `dohle.remote.url=file://${store}`, '--set', 'offsets.topic.num.partitions=3']);

  test('a tiered topic shows its local and remote sizes, and its upload lag', async () => {
    await dohle('topic create clicks -p 1 -c remote.storage.enable=true -c dohle.remote.roll.ms=100');
    await dohle('topic produce clicks', 'first\n');
    await eventuallyEqual(async () => (await describePartition(cluster, 'clicks')).remote_end_offset, 1);
    await open('topics/clicks/partitions');
    const uploaded = (await describePartition(cluster, 'clicks')).remote_bytes;
    const expected = [`${uploaded} B`, `${uploaded} B`, '0 ms'];
    await eventuallyEqual(() => readTable('Partitions', 'Size', 'Remote', 'Upload lag'), [expected]);

    // Without the store, the next record waits for its upload, and all three sizes differ.
    fs.renameSync(store, `${store}.away`);
    await dohle('topic produce clicks', 'a longer second record\n');
    await eventually(async () => {
      const local = (await describePartition(cluster, 'clicks')).size_bytes;
      const sizes = [local, uploaded, local - uploaded].map((bytes) => `${bytes} B`);
      assert.deepEqual(await readStats('Local size', 'Remote size', 'Not uploaded'), sizes);
      assert.match((await readTable('Partitions', 'Upload lag'))[0][0], /^[1-9][\d.]* (ms|s|min)$/);
    });
    fs.renameSync(`${store}.away`, store);
    await click('Delete');
    await dialog().getByText(/\d+ B in the remote store/).waitFor();
  });

  test('a mirror shows its source, its topics and their sizes', async () => {
    const source = await Cluster.start(BINARY, 1, ['--set', 'offsets.topic.num.partitions=3']);
    try {
      const address = source.nodes.get(1).kafka;
      await source.dohle(words('topic create orders -p 1'));
      await source.dohle(words('topic produce orders'), { input: 'first\n' });
      await dohle(`mirror create old --from ${address} --topics orders`);

      await open('mirrors');
      const listed = [['old', 'Caught up', address, '0']];
      await eventuallyEqual(() => readTable('Mirrors', 'Mirror', 'State', 'Source', 'Lag'), listed);
      await follow('old');
      const topics = [['orders', 'Copying', '1', '0']];
      await eventuallyEqual(() => readTable('Topics', 'Topic', 'Phase', 'Partitions', 'Lag'), topics);
      await eventually(async () => {
        const size = `${(await describePartition(source, 'orders')).size_bytes} B`;
        const [copied, atSource] = await readStats('Copied', "On the source's disks");
        assert.equal(copied, size);
        // A measurement of the source that times out is repeated only after a minute.
        assert.ok([size, '–'].includes(atSource), atSource);
      });
    } finally {
      source.stop();
    }
  });
});

describe('an open cluster of three nodes', () => {
  const open = (route) => openTab(`${cluster.nodes.get(1).url}#/${route}`);
  const waitUntilHealthy = () => eventually(() => dohle('cluster status --wait --brokers 3'));

  // A node's card would show a warning instead of its state if this machine's own disk were nearly full.
  useCluster(3, ['--set', 'dohle.findings.disk.min.free.percent=0']);

  /** Applies the plan in the open dialog, and checks that exactly its moves are made. */
  async function applyPlan(button, title) {
    const listReplicas = async () => Object.fromEntries(
      (await listPartitions()).map((it) => [`${it.topic}-${it.partition}`, it.replicas.join('')]));
    await page.getByRole('region', { name: 'Planned moves' }).waitFor();
    const [moves, replicas] = [await readTable('Planned moves', 'Partition', 'From', 'To'), await listReplicas()];
    for (const [partition, from, to] of moves) {
      assert.equal(replicas[partition], from, 'the preview should change nothing');
      replicas[partition] = to;
    }
    await submit(button);
    await page.getByRole('progressbar', { name: title }).waitFor();
    await see(new RegExp(`^${moves.length} of ${moves.length} partitions? moved · finished`));
    await eventuallyEqual(listReplicas, replicas);
  }

  test('a drain empties a node, and a rebalance fills it again', async () => {
    await dohle('topic create single --partitions 6 --replication-factor 1');
    await dohle('topic produce single --key-separator :', [...'abcdefghijkl'].map((key) => `${key}:value\n`).join(''));
    const records = (await consume('-t single')).sort();
    const readNodes = () => readTable('Nodes', 'State', 'Replicas');
    await open('operations');
    await click('Drain', row('Nodes', cluster.nodes.get(3).peer));
    await dialog().getByLabel('Also move its replicas').check();
    await applyPlan('Drain', 'Drain node 3');
    await eventuallyEqual(readNodes, [['Active', '3'], ['Active', '3'], ['Draining', '0']]);

    await click('Manage');
    await submit('Stop draining');
    await row('Nodes', 'Draining').waitFor({ state: 'hidden' });
    await click('Plan a rebalance');
    await applyPlan('Apply', 'Rebalance');
    await eventuallyEqual(readNodes, [['Active', '2'], ['Active', '2'], ['Active', '2']]);
    assert.deepEqual((await consume('-t single')).sort(), records);
  });

  test("a leader's failure appears on the map, in the timeline and in the history", async () => {
    await dohle('topic create replicated --partitions 6 --replication-factor 3');
    await waitUntilHealthy();
    await open('cluster');
    // The console's own node must survive. The leaders are not always balanced on an overloaded machine.
    const initial = await waitForMap(([, second, third]) => second + third > 0);
    const victim = initial[1] > initial[2] ? 2 : 3;
    cluster.kill(victim);
    await waitForMap((leaders) => leaders[victim - 1] === 0);
    await nodeCard(victim).getByText('Fenced').waitFor();
    await eventuallyEqual(() => readStat('Nodes up'), '2 of 3');
    const failover = page.getByRole('listitem').filter({ has: heading(`Node ${victim} failed`) }).first();
    await failover.getByText(/\d+ leaders? moved/).waitFor();
    await failover.getByText(/\d+ partitions? left/).waitFor();
    await eventually(async () => assert.match(await failover.textContent(), /Detection≤ [\d.]+ m?sElection[\d.]+ m?s/));
    await finding('node_down').waitFor();
    await eventually(async () => assert.match(String(await readBadge()), /^\d+ problems$/));
    assert.deepEqual(await findViolations(), []);

    await follow(`Node ${victim}`);
    await eventuallyEqual(readBadge, ['Fenced']);
    await finding('node_down').waitFor();
    await follow('Replicas');
    await row('Replicas', 'replicated-0').getByText('Out of sync').waitFor();
    assert.deepEqual(await findViolations(), []);

    // The records of the other partitions of a topic with one replica are still shown.
    await visit('topics/single/records?from=oldest');
    await finding('no_leader').waitFor();
    await see('2 partitions cannot be read');
    const lost = (await listPartitions()).filter((it) => it.topic === 'single' && it.replicas.includes(victim));
    for (const { partition } of lost) await see(new RegExp(`Partition ${partition}[,:]`));
    await eventually(async () => assert.notDeepEqual(await readRecords(), []));
    assert.deepEqual(await findViolations(), []);
    await follow('Cluster');
    await heading('Cluster').waitFor();

    await follow('History');
    await heading('The cluster now').waitFor();
    await see(new RegExp(`node ${victim} was fenced`, 'i'));
    const slider = page.getByRole('slider', { name: 'Time' });
    do {
      assert.notEqual(await slider.inputValue(), '0', 'an earlier map should show the node as a leader');
      await slider.press('ArrowLeft');
      await see('The cluster at');
      await page.locator('[aria-busy=true]').waitFor({ state: 'hidden' });
    } while (String(await readLeaders()) !== String(initial));
    await nodeCard(victim).getByText('Active', { exact: true }).waitFor();
    await click('Back to now');
    await nodeCard(victim).getByText('Fenced').waitFor();

    await follow('Cluster');
    cluster.spawn(victim);
    await failover.getByText('Recovery', { exact: true }).waitFor();
    await eventuallyEqual(() => readStat('Nodes up'), '3 of 3');
  });

  test('a banner appears while the node is frozen, has no quorum or is dead', async () => {
    const [disconnected, noQuorum] = ['Disconnected: ', 'Node 1 cannot reach an active controller'];
    const waitUntilLive = async () => {
      await see('Live from node 1');
      await eventuallyEqual(() => page.getByText(/This page may be out of date/).count(), 0);
    };
    await open('cluster');
    await waitUntilLive();
    cluster.kill(1, 'SIGSTOP');
    await alert(disconnected).getByText('did not respond in time').waitFor();
    cluster.kill(1, 'SIGCONT');
    await waitUntilLive();

    [2, 3].forEach((id) => cluster.kill(id));
    await alert(noQuorum).waitFor();
    await eventuallyEqual(() => readStat('Active controller'), 'None');
    cluster.spawn(2);
    await waitUntilLive();

    cluster.kill(1);
    await alert(disconnected).getByText('cannot be reached').waitFor();
    const link = alert(disconnected).getByRole('link', { name: 'node 2' });
    assert.equal(await link.evaluate((link) => link.href), `${cluster.nodes.get(2).url}#/cluster`);
  });
});
