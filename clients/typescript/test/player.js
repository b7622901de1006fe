// Plays the scenarios of clients/scenarios with this client. Commands and events are lines of JSON.
import { execFile } from "node:child_process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Client, MillraceError, RawNumber } from "../millrace.js";

const BAD_RECORDS = {
  "record-size": { value: "x".repeat(2 << 20) },
  "body-size": { value: "x".repeat(5 << 20) },
  "header": { headers: { attempt: 1 } },
  "headers": { headers: Object.fromEntries(Array.from({ length: 65 }, (_, index) => [index, ""])) },
  "content-type": { value: new Uint8Array(), contentType: "text/\n" },
  "key": { key: 1 },
  "text": { value: "\ud800" },
  "depth": { value: JSON.parse("[".repeat(510) + "]".repeat(510)) },
  "names": { value: new Map([[1, "a"], ["1", "b"]]) },
  "column": { value: { n: "text" } },
};
const consumers = new Map();
setFlagsFromString("--expose-gc");
const collectGarbage = runInNewContext("gc");

const report = (command, event) => console.log(JSON.stringify({ as: command.as, ...event }));
const milliseconds = seconds => seconds && 1000 * seconds;

function* records({ first = 0, records: count, size = 100, keys, bad = {} }) {
  for (let n = first; n < first + count; n++) {
    const value = bad[n] === "field" ? { n, undeclared: true } : { n, pad: "x".repeat(size) };
    yield { n, value, key: `k${n % keys}`, ...BAD_RECORDS[bad[n]] };
  }
}

function connect(command) {
  let calls = 0;
  async function unreliableToken() {
    if (calls++ % 4 === 0) throw new Error("The identity provider is down.");
    return `${command.token}\n`;
  }
  const token = command.token_function ? unreliableToken : command.token ?? undefined;
  return new Client(command.urls, { token, timeoutMs: milliseconds(command.timeout) });
}

async function append(command, client) {
  for (const { n, value, key } of records(command)) {
    await client.append(command.stream, value, { key });
    report(command, { acknowledged: [n] });
  }
}

async function produce(command, client) {
  function reportMemory() {
    if (command.buffer) collectGarbage();
    report(command, { memory: process.memoryUsage.rss() });
  }
  // Node.js loads its HTTP client on first use, which is not memory that the producer holds.
  if (command.buffer) await client.call("GET", `/v1/streams/${command.stream}`);
  reportMemory();
  let hasFailed = false;
  const producer = client.producer(command.stream, {
    batchRecords: command.batch, bufferBytes: command.buffer, giveUpAfterMs: milliseconds(command.give_up),
    onError() {
      hasFailed = true;
      if (command.callbacks_fail) throw new Error("The callback failed.");
    },
  });
  const acknowledged = [];
  function acknowledge(n) {
    if (acknowledged.push(n) === 1) queueMicrotask(() => report(command, { acknowledged: acknowledged.splice(0) }));
  }
  const startedAt = performance.now();
  for (const { n, value, ...options } of records(command)) {
    const fail = ({ code = "bad_record", applied = "no" }) => report(command, { failed: [n], code, applied });
    await producer.append(value, options).then(({ stored }) => void stored.then(() => acknowledge(n), fail), fail);
    if (n % command.batch === 0) reportMemory();
    if (hasFailed && !command.bad) break;
    const aheadMs = 1000 * n / command.rate - (performance.now() - startedAt);
    if (aheadMs > 10) await sleep(aheadMs);
  }
  await producer.close({ signal: command.interrupt && AbortSignal.timeout(500) }).finally(reportMemory);
}

async function fill(command, client, lingerMs) {
  const producer = client.producer(command.stream, { lingerMs });
  for (const { value, key } of records(command)) await producer.append(value, { key });
}

async function abandon(command, client) {
  if (command.end === "child")
    await promisify(execFile)(process.execPath, [fileURLToPath(import.meta.url), JSON.stringify(command)]);
  else await fill(command, client, command.end === "client" ? 600_000 : 500);
  if (command.end === "client") await client.close();
  report(command, { acknowledged: Array.from(records(command), record => record.n) });
}

async function misuse(command, client) {
  try {
    if (command.what === "handler") await client.consumer("w").run(function* (message) { yield message; });
    else if (command.what === "option") client.producer(command.stream, { lingerMs: "100" });
    else if (command.what === "unwatched")
      for (const producer = client.producer("missing"); ; await sleep(10)) await producer.append(1);
    else new Client(command.urls, { token: "two\nlines" });
  } catch (error) {
    if (error instanceof TypeError) return { code: "bad_option" };
    throw error;
  }
}

async function read(command, client) {
  const options = { from: "earliest", cursor: command.cursor, pageSize: 500, skipGaps: command.gaps === "skip" };
  const reader = client[command.play === "tail" ? "follow" : "read"](command.stream, options);
  let count = 0;
  for await (const { shard, offset, value } of reader) {
    report(command, { read: [[shard, Number(offset), value.n]] });
    if (++count === command.records) break;
  }
  return { cursor: reader.cursor };
}

class Unprintable extends Error {
  get message() {
    throw new Error("This exception has no text.");
  }
}

function fail(how, nak) {
  if (how === "indirect") return nak({ reason: "no such job" });
  if (how === "unprintable") throw new Unprintable();
  const messages = { plain: "no such job", long: `first\nsecond ${"🌊".repeat(1000)}`, "invalid-text": "\ud800" };
  throw new RangeError(messages[how]);
}

async function consume(command, client) {
  const consumer = client.consumer(command.subscription);
  consumers.set(command.as, consumer);
  const handled = new Set();
  let [running, concurrent, undecodable] = [0, 0, 0];
  await consumer.run(async ({ value: { n, big }, delivery, ack, nak }) => {
    if (command.raises?.[n]) return fail(command.raises[n], nak);
    if (big instanceof RawNumber && big.text === "1e999") return (undecodable += 1);
    if (n % command.fail === 0 && delivery === 1)
      throw command.fail_by === "cancel" ? AbortSignal.abort().reason : new Error(`${n} fails the first time.`);
    report(command, { begun: [[n, delivery]] });
    concurrent = Math.max(concurrent, ++running);
    await sleep(milliseconds(command.busy));
    running -= 1;
    ack().then(isConfirmed => {
      if (!isConfirmed) return;
      report(command, { handled: [[n, delivery]] });
      if (handled.add(n).size === command.records) consumer.stop();
    });
  }, { parallel: command.parallel });
  return { concurrent, undecodable };
}

async function play(command) {
  const action = { append, produce, abandon, misuse, read, tail: read, consume }[command.play];
  const result = await action(command, connect(command)).catch(error => {
    if (error instanceof MillraceError) return { code: error.code };
    throw error;
  });
  await sleep(0); // The results of the last records are reported first.
  report(command, { done: true, ...result });
}

if (process.argv[2]) {
  const command = JSON.parse(process.argv[2]);
  await fill(command, connect(command), 200);
} else {
  for await (const line of createInterface({ input: process.stdin })) {
    const command = JSON.parse(line);
    if (command.play === "stop") consumers.get(command.as).stop();
    else play(command);
  }
}
