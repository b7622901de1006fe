// Tests the client in Node.js, against the server that MILLRACE_URL and MILLRACE_TOKEN name. test_typescript_client.py
// starts that server and runs this file.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer, get } from "node:http";
import { connect, createServer as createTcpServer } from "node:net";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import * as millrace from "../millrace.js";

const { Client, RawNumber, follow, liveView, parseJson, stringifyJson, verifyWebhook } = millrace;
const { MILLRACE_URL: url, MILLRACE_TOKEN: token, SEED = "1", MILLRACE_LONG } = process.env;
assert.ok(url && token, "Run this file with `make test-one TEST=test_the_javascript_tests_pass`.");
const SCALE = MILLRACE_LONG ? 10 : 1;
const admin = new Client(url, { token });
const quiet = { onWarning() {} };
const EXPIRED = JSON.stringify({ status: 401, code: "unauthenticated", detail: "The ticket has expired." });
process.on("warning", warning => assert.notEqual(warning.name, "MaxListenersExceededWarning"));

/** Returns a seeded function that yields integers below its argument. */
function seeded() {
  let state = Number(BigInt(SEED) % 2147483646n) + 1;
  return limit => (state = (state * 48271) % 2147483647) % limit;
}

let streams = 0;
async function newStream(settings) {
  const name = `s${streams++}`;
  await admin.createStream(name, settings);
  return name;
}

async function newView() {
  const stream = await newStream();
  await admin.createView(`${stream}_view`, { sql: `SELECT * FROM ${stream} GROUP BY _key` });
  return [stream, `${stream}_view`];
}

async function newToken(name, ...scopes) {
  return (await admin.call("PUT", `/v1/tokens/${name}`, { scopes }, { once: true })).secret;
}

async function collect(iterable, limit = Infinity) {
  const items = [];
  for await (const item of iterable) if (items.push(item) === limit) break;
  return items;
}

/** Repeats `check` until its assertions pass. */
async function eventually(check) {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; await sleep(50)) {
    try {
      return await check();
    } catch (error) {
      if (!(error instanceof assert.AssertionError)) throw error;
    }
  }
  return check();
}

async function listen(t, server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections?.());
  return `http://127.0.0.1:${server.address().port}`;
}

/** Starts a proxy that closes a connection instead of forwarding a part of a response for which `drops` is true. */
function startProxy(t, drops) {
  return listen(t, createTcpServer(client => {
    const server = connect(new URL(url).port, "127.0.0.1");
    const close = () => [client.destroy(), server.destroy()];
    for (const socket of [client, server]) socket.on("error", close).on("close", close).unref();
    client.pipe(server).on("data", bytes => (drops(bytes) ? close() : client.write(bytes)));
  }));
}

/**
 * Starts a proxy whose `expire(last)` ends the open responses, event streams with the text `last`, and rejects the
 * tickets that it has seen so far. `snapshots` counts the snapshots that it has forwarded.
 */
async function startExpiringProxy(t) {
  const [seen, expired, open] = [new Set(), new Set(), new Set()];
  const reject = response => response.writeHead(401, { "content-type": "application/problem+json" }).end(EXPIRED);
  const proxy = { snapshots: 0, open };
  proxy.url = await listen(t, createServer((request, response) => {
    const ticket = new URL(request.url, url).searchParams.get("ticket");
    if (expired.has(ticket)) return reject(response);
    seen.add(ticket);
    const upstream = get(url + request.url, result => {
      response.writeHead(result.statusCode, { "content-type": result.headers["content-type"] });
      result.on("error", () => {}).on("end", () => response.end()).on("data", bytes => {
        if (bytes.includes("event: snapshot")) proxy.snapshots++;
        if (!response.writableEnded) response.write(bytes);
      });
    }).on("error", () => {});
    const end = last => [upstream.destroy(), response.headersSent ? response.end(last) : reject(response)];
    open.add(end);
    response.on("close", () => [open.delete(end), upstream.destroy()]);
  }));
  proxy.expire = last => {
    for (const ticket of seen) expired.add(ticket);
    for (const end of open) end(last);
    open.clear();
  };
  return proxy;
}

test("random values with large numbers survive JSON and the server exactly", async () => {
  const random = seeded();
  const leaves = [
    null, true, -1.5, 1e300, 0.1234567890123456, 2 ** 53 - 1, 2n ** 53n, -(2n ** 63n), 10n ** 400n, "é😀", "\\", '"',
    new RawNumber("-1.5e999"), '\\" 12345678901234567890', ":1e999",
  ];
  function value(depth) {
    const kind = depth ? random(3) : 0;
    if (!kind) return leaves[random(leaves.length)];
    const items = Array.from({ length: random(4) }, () => value(depth - 1));
    const names = ["__proto__", '"', " 12345678901234567890"];
    return kind === 1 ? items : Object.fromEntries(items.map((item, index) => [names[index], item]));
  }
  const values = Array.from({ length: 500 * SCALE }, () => value(4));
  for (const expected of values) assert.deepEqual(parseJson(stringifyJson(expected)), expected);
  const stream = await newStream();
  await admin.appendMany(stream, values.map(value => ({ value })));
  assert.deepEqual((await collect(admin.read(stream))).map(record => record.value), values);
  assert.deepEqual((await admin.sql("SELECT ? + 1 AS n", [2n ** 62n])).rows, [{ n: 2n ** 62n + 1n }]);
});

test("bytes, keys and headers are stored unchanged, and an idempotency key deduplicates", async () => {
  const value = Uint8Array.from({ length: 20_000 }, (_, index) => index);
  const fields = { key: "ü/1", headers: { trace: "a" }, contentType: "image/png" };
  for (const duplicate of [false, true]) {
    const result = await admin.append("bytes", value, { ...fields, create: true, idempotencyKey: "once" });
    assert.deepEqual([result.duplicate, result.ranges], [duplicate, [{ shard: 0, start: "0", end: "1" }]]);
  }
  await admin.append("bytes", 1, { close: true });
  const [record, last] = await collect(admin.follow("bytes", { from: "earliest" }));
  assert.deepEqual(record, { ...fields, value, shard: 0, offset: "0", timestamp: record.timestamp });
  assert.equal(last.value, 1);
});

test("mistakes that would lose or expose data throw TypeError", async () => {
  for (const value of [undefined, NaN, { a: [Infinity] }, new Map(), { a: new Uint8Array(1) }, Promise.resolve(1)])
    await assert.rejects(admin.append("unused", value), TypeError);
  for (const mistake of [
    () => admin.append("unused", 1, { keys: "a" }),
    () => admin.read("unused", { filter: "a = 1" }),
    () => admin.read("..", {}),
    () => admin.liveView("unused", { filter: "a = 1" }),
    () => admin.createTicket({ view: "unused", key: undefined }),
    () => admin.createTicket({ view: "unused", key: '"7"' }),
    () => admin.createTicket({ view: "unused", key: "null" }),
    () => admin.createTicket({ stream: "unused", key: "ada" }),
    () => admin.createTicket({ stream: "unused" }, { where: undefined }),
    () => admin.call("GET", "v1/streams"),
    () => new Client("localhost"),
  ]) await assert.rejects(async () => mistake(), TypeError, String(mistake));
});

test("errors have types, report their effect, and contain no credentials", async t => {
  await assert.rejects(admin.append("missing", 1), { name: "NotFound", code: "stream_not_found", applied: "no" });
  await assert.rejects(admin.sql("SELEC"), error => error instanceof millrace.BadRequest && error.requestId !== "");
  await assert.rejects(new Client(url).call("GET", "/v1/streams"), millrace.Unauthenticated);
  const reader = new Client(url, { token: await newToken("reader", "streams:read:*") });
  await assert.rejects(reader.append("missing", 1), millrace.Forbidden);

  const website = await listen(t, createServer((_, response) => response.end("<html>")));
  await assert.rejects(new Client(website).append("s", 1), { code: "not_from_millrace" });

  const stream = await newStream();
  let attempts = 0;
  const lossy = await startProxy(t, () => ++attempts);
  const request = new Client(lossy, { token }).call("POST", `/v1/streams/${stream}/records`, 1, { once: true });
  await assert.rejects(request, { name: "Unreachable", applied: "maybe" });
  assert.equal(attempts, 1);

  const ticket = await admin.createTicket({ stream }, { session: true, publicUrl: lossy });
  const stop = new AbortController();
  await assert.rejects(collect(follow(() => ticket, { signal: stop.signal, onWarning: text => stop.abort(text) })));
  assert.match(stop.signal.reason, /^The request to [^?]+ failed[^?]+$/);
});

test("a token function is called once, and again after its token is revoked", async () => {
  let calls = 0;
  const client = new Client(url, { token: () => newToken(`renewed${++calls}`, "sql:run") });
  const runMany = count => Promise.all(Array.from({ length: count }, () => client.call("GET", "/v1/whoami")));
  await runMany(15);
  assert.equal(calls, 1);
  await admin.call("DELETE", "/v1/tokens/renewed1");
  await runMany(3);
  assert.equal(calls, 2);
});

test("a signal or closing the client ends calls and loops", async () => {
  const stream = await newStream();
  const endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT";
  const signal = AbortSignal.timeout(200);
  await Promise.all([
    collect(admin.follow(stream, { signal })),
    admin.sql(`${endless} max(i) FROM n`, [], { signal }),
    collect(admin.streamSql(`${endless} i FROM n`, [], { signal })),
  ].map(call => assert.rejects(call, error => error === signal.reason)));
  await assert.rejects(admin.append(stream, 1, { signal }), error => error === signal.reason);
  assert.deepEqual(await collect(admin.read(stream)), []);

  const client = new Client(url, { token });
  const ended = assert.rejects(collect(client.follow(stream)), { code: "closed" });
  await client.close();
  await ended;
});

test("readers that resume at random positions return each record once", async () => {
  const [random, stream, count] = [seeded(), await newStream({ shards: 3 }), 150 * SCALE];
  await admin.appendMany(stream, Array.from({ length: count }, (_, n) => ({ value: { n }, key: `k${random(9)}` })));
  for (const where of [undefined, "n % 3 = 0"]) {
    const seen = [];
    for (let cursor, records; records?.length !== 0; ) {
      const reader = admin.read(stream, { cursor, where, pageSize: 1 + random(30) });
      records = [...await collect(reader, 1 + random(15)), ...await collect(reader, 1 + random(3))];
      seen.push(...records.map(record => record.value.n));
      cursor = reader.cursor;
    }
    assert.deepEqual(seen.sort((a, b) => a - b), [...Array(count).keys()].filter(n => !where || n % 3 === 0));
  }
});

test("a follower sees only the records that its tickets permit, also after a renewal", async () => {
  const stream = await newStream();
  await admin.appendMany(stream, ["ada", "bob", "ada", "ada"].map(user => ({ value: { user } })));
  let tickets = 0;
  const reader = follow(async () => {
    const backend = new Client(url, { token: await newToken(`backend${++tickets}`, "streams:read:*") });
    return new Response(await backend.createTicket({ stream }, { where: "user = 'ada'", session: true }));
  }, { from: "earliest" });
  const records = await collect(reader, 2);
  await admin.call("DELETE", "/v1/tokens/backend1");
  records.push(...await collect(reader, 1));
  assert.deepEqual([records.map(record => record.offset), tickets], [["0", "2", "3"], 2]);
  const ticket = await admin.createTicket({ sql: "SELECT :n AS n", params: { n: 7 } });
  assert.deepEqual((await (await fetch(ticket)).json()).rows, [[7]]);
});

test("a live view has only the rows that its ticket and its own filter permit", async t => {
  const [stream, view] = await newView();
  const put = (key, user, n) => admin.append(stream, { user, n }, { key });
  await Promise.all([put("a", "o'hara", 1), put("b", "o'hara", 5), put("c", "bob", 5)]);
  const ticket = () => admin.createTicket({ view }, { where: "user = :id", params: { id: "o'hara" } });
  const filter = { where: "n > :min", select: "n", params: { min: 2 } };
  const [own, all] = [liveView(ticket, filter), admin.liveView(view, filter)];
  for (const one of [own, all]) t.after(one.subscribe(() => {}));
  const rows = () => [own, all].map(one => Object.fromEntries(one.getSnapshot().rows));
  await eventually(() => assert.deepEqual(rows(), [{ b: { n: 5 } }, { b: { n: 5 }, c: { n: 5 } }]));
  await Promise.all([put("a", "o'hara", 3), put("b", "bob", 5), put("c", "bob", 0)]);
  await eventually(() => assert.deepEqual(rows(), [{ a: { n: 3 } }, { a: { n: 3 }, b: { n: 5 } }]));
  await assert.rejects(admin.createTicket({ view }, { where: "user = :id", params: { id: undefined } }), /no value/);
});

test("live readers renew an expired ticket and resume without a warning or a change of status", async t => {
  const [proxy, [stream, view], stop] = [await startExpiringProxy(t), await newView(), new AbortController()];
  t.after(() => stop.abort());
  const noticed = [];
  const options = { signal: stop.signal, onWarning: text => noticed.push(text) };
  const tickets = (target, settings) => () => admin.createTicket(target, { ...settings, publicUrl: proxy.url });
  const put = n => admin.append(stream, { user: "ada", n }, { key: "a" });
  await put(0);
  const copies = [tickets({ view }), tickets({ view, key: "a" }), tickets({ view }, { where: "user = 'ada'" })]
    .map(ticket => liveView(ticket, options));
  const records = collect(follow(tickets({ stream }, { session: true }), { ...options, from: "earliest" }), 5);
  const reach = n => eventually(() => {
    assert.deepEqual([proxy.open.size, ...copies.map(copy => copy.getSnapshot().rows.get("a")?.n)], [4, n, n, n]);
  });
  for (const copy of copies) t.after(copy.subscribe(({ status, message }) => {
    if (message && !stop.signal.aborted) noticed.push(`${status}: ${message}`);
  }));
  await reach(0);
  const stopping = JSON.stringify({ status: 503, code: "stopping", retryable: true });
  const endings = [`event: problem\ndata: ${EXPIRED}\n\n`, `event: problem\ndata: ${stopping}\n\n`, ""];
  for (const [index, last] of endings.entries()) {
    proxy.expire(last);
    await put(index + 1);
    await reach(index + 1);
  }
  // The server resumes a ticket with a condition only if its rows did not change while it was disconnected.
  assert.ok(proxy.snapshots <= copies.length + endings.length, `${proxy.snapshots} snapshots`);
  await put(4);
  assert.deepEqual([(await records).map(record => record.value.n), noticed], [[0, 1, 2, 3, 4], []]);
});

test("a live view reloads its rows only if its next ticket permits other rows", async t => {
  const [proxy, [stream, view]] = [await startExpiringProxy(t), await newView()];
  for (const key of ["ada", "bob"]) await admin.append(stream, { user: key }, { key });
  let next;
  const copy = liveView(() => admin.createTicket({ view, ...next.key }, { ...next.where, publicUrl: proxy.url }));
  const [only, row] = [user => ({ where: { where: `user = '${user}'` } }), key => ({ key: { key } })];
  for (const [ticket, keys, snapshots] of [
    [only("ada"), ["ada"], 1], [only("ada"), ["ada"], 1], [only("bob"), ["bob"], 2], [{}, ["ada", "bob"], 3],
    [only("ada"), ["ada"], 4], [row("bob"), ["bob"], 5], [row("ada"), ["ada"], 6],
  ]) {
    next = ticket;
    proxy.expire("");
    t.after(copy.subscribe(() => {}));
    await eventually(() => {
      const shown = [...copy.getSnapshot().rows.keys()].sort();
      assert.deepEqual([shown, proxy.snapshots, proxy.open.size], [keys, snapshots, 1]);
    });
  }
});

test("a live view drops its rows when its user signs out, and shows those of the next user", async t => {
  const [stream, view] = await newView();
  for (const key of ["ada", "bob"]) await admin.append(stream, { user: key }, { key });
  const name = `backend-${view}`;
  const backend = new Client(url, { token: await newToken(name, `streams:read:${view}`) });
  let user = "ada";
  const copy = liveView(() => user
    ? backend.createTicket({ view }, { where: "user = :user", params: { user } })
    : new Response("", { status: 401 }), quiet);
  const shows = (...keys) => eventually(() => assert.deepEqual([...copy.getSnapshot().rows.keys()], keys));
  const unsubscribe = copy.subscribe(() => {});
  t.after(unsubscribe);
  await shows("ada");
  unsubscribe();
  await shows();
  user = "bob";
  t.after(copy.subscribe(() => {}));
  await shows("bob");
  user = "";
  await admin.call("DELETE", `/v1/tokens/${name}`);
  await shows();
  assert.match(copy.getSnapshot().message, /status 401/);
});

test("a streamed result is complete or throws", async t => {
  const statement = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 30000) SELECT i FROM n";
  assert.deepEqual((await collect(admin.streamSql(statement))).at(-1), { i: 30_000 });
  assert.deepEqual(Object.values((await admin.sql("SELECT 1 AS a, 2 AS a")).rows[0]), [1, 2]);
  let received = 0;
  const client = new Client(await startProxy(t, bytes => (received += bytes.length) > 150_000), { token });
  await assert.rejects(collect(client.streamSql(statement)), { code: "incomplete_result" });
  const failing = statement.replace(/i FROM n$/, "iif(i < 29000, i, json('{' || i)) AS i FROM n");
  await assert.rejects(collect(admin.streamSql(failing)), millrace.BadRequest);
});

test("a producer limits its buffer, and continues in order after a batch has timed out", async t => {
  const stream = await newStream();
  const eager = admin.producer(stream, { bufferBytes: 1000 });
  const results = await Promise.allSettled(Array.from({ length: 20 }, (_, n) => eager.append(n)));
  await eager.close();
  const accepted = results.flatMap((result, n) => (result.status === "fulfilled" ? [n] : []));
  assert.equal(results.at(-1).reason.code, "buffer_full");

  let isBroken = true;
  const failed = [];
  const client = new Client(await startProxy(t, () => isBroken), { token, ...quiet });
  const producer = client.producer(stream, { giveUpAfterMs: 1000, onError: (_, record) => failed.push(record) });
  await producer.append("unconfirmed", { key: "a" });
  await assert.rejects(producer.flush(), { name: "Unreachable", applied: "maybe" });
  isBroken = false;
  const { stored } = await producer.append("next");
  assert.equal((await stored).duplicate, false);
  await client.close();
  assert.deepEqual(failed, [{ key: "a", value: "unconfirmed" }]);
  const values = (await collect(admin.read(stream))).map(record => record.value);
  assert.deepEqual(values, [...accepted, "unconfirmed", "next"]);
});

test("a producer outlasts an outage, but does not repeat a request that the server may have forgotten", async t => {
  let [attempts, skippedMs, isBroken] = [0, 0, true];
  for (const clock of [Date, performance]) {
    const { now } = clock;
    clock.now = () => now.call(clock) + skippedMs;
    t.after(() => (clock.now = now));
  }
  const stream = await newStream();
  const client = new Client(await startProxy(t, () => isBroken && ++attempts), { token, ...quiet });
  const producer = client.producer(stream, { batchRecords: 1 });
  for (const [hours, outcomes] of [[22, ["fulfilled", "fulfilled"]], [24, ["maybe", "fulfilled"]]]) {
    [attempts, isBroken] = [0, true];
    const results = [];
    for (const name of ["sent", "queued"]) results.push((await producer.append(`${name} ${hours}`)).stored);
    while (attempts < 2) await sleep(10);
    [skippedMs, isBroken] = [skippedMs + hours * 3_600_000, false];
    assert.deepEqual((await Promise.allSettled(results)).map(one => one.reason?.applied ?? one.status), outcomes);
  }
  const values = (await collect(admin.read(stream))).map(record => record.value);
  assert.deepEqual(values, ["sent 22", "queued 22", "sent 24", "queued 24"]);
});

test("a consumer's loop settles and releases messages, and ends with a closed stream", async () => {
  const stream = await newStream();
  await admin.createSubscription(stream, { stream, ack_deadline: "10m", backoff: ["0s"] });
  await admin.appendMany(stream, ["valid", "retried", "invalid"].map(value => ({ value, key: "a" })), { close: true });
  assert.equal((await collect(admin.consumer(stream), 1))[0].value, "valid");
  const seen = [];
  for await (const message of admin.consumer(stream)) {
    const isRetried = message.value === "retried" && !seen.includes("retried");
    seen.push(message.value);
    const settle = isRetried ? message.nak : message.value === "invalid" ? () => message.term("\ud800") : message.ack;
    assert.equal(await settle(), true);
  }
  assert.deepEqual(seen, ["valid", "retried", "retried", "invalid"]);
  await assert.rejects(admin.consumer("missing").run(() => {}), millrace.NotFound);
});

test("a real webhook is verified, and a changed one is rejected", async t => {
  const receiver = createServer();
  const stream = await newStream();
  await admin.createSubscription(stream, { stream, delivery: { type: "webhook", url: await listen(t, receiver) } });
  const { secret } = await admin.call("POST", `/v1/subscriptions/${stream}/secrets:rotate`);
  const arrival = once(receiver, "request");
  await admin.append(stream, { id: 2n ** 60n }, { key: "a+b é" });
  const [request, response] = await arrival;
  const [{ headers }, body] = [request, await buffer(request)];
  response.end();

  const other = `whsec_${btoa("x".repeat(24))}`;
  const webhook = await verifyWebhook([other, secret], headers, body);
  assert.deepEqual([webhook.json(), webhook.key, webhook.subscription], [{ id: 2n ** 60n }, "a+b é", stream]);
  assert.equal((await verifyWebhook(secret, new Headers(headers), body.toString())).id, headers["webhook-id"]);
  for (const changed of [
    [other, headers, body],
    [secret, headers, `${body} `],
    [secret, headers, body, { toleranceMs: 0 }],
    ...["id", "timestamp", "signature"].map(name => [secret, { ...headers, [`webhook-${name}`]: undefined }, body]),
  ]) await assert.rejects(verifyWebhook(...changed), millrace.WebhookVerificationError);
  await assert.rejects(verifyWebhook(secret, headers, {}), TypeError);
  await assert.rejects(verifyWebhook("", headers, body), TypeError);
});

test("live views equal a model after broken connections, trims, resets and rebuilds", async t => {
  const [random, faults, [stream, view], model] = [seeded(), seeded(), await newView(), new Map()];
  const lossy = await startProxy(t, () => faults(10) === 0);
  const options = { ...quiet, liveConnections: MILLRACE_LONG ? 2 : 3 };
  const all = [
    new Client(lossy, { token, ...options }).liveView(view),
    liveView(() => admin.createTicket({ view }, { publicUrl: lossy }), options),
  ];
  const one = liveView(() => admin.createTicket({ view, key: "k(0)" }, { publicUrl: lossy }), options);
  const published = [];
  for (const copy of [...all, one]) t.after(copy.subscribe(({ rows }) => published.push([rows, new Map(rows)])));
  const disruptions = [
    () => admin.call("POST", `/v1/streams/${view}:trim`, { before: "tail" }),
    () => admin.call("POST", `/v1/views/${view}:reset`),
    round => admin.call(
      "PATCH", `/v1/views/${view}?rebuild=true`, { sql: `SELECT * FROM ${stream} WHERE ${round} GROUP BY _key` }),
  ];
  for (let round = 1; round <= 3 * SCALE; round++) {
    for (let step = 0; step < 20; step++) {
      const [key, value] = [`k(${random(6)})`, random(4) ? { n: 2n ** 60n + BigInt(100 * round + step) } : null];
      await admin.append(stream, value, { key });
      if (value) model.set(key, value);
      else model.delete(key);
      if (step === 10) await disruptions[round % 3](round);
    }
    await eventually(() => {
      for (const copy of all) assert.deepEqual(copy.getSnapshot().rows, model);
      assert.deepEqual([...one.getSnapshot().rows], [...model].filter(([key]) => key === "k(0)"));
    });
  }
  assert.deepEqual(await admin.getRow(view, "k(0)", { fresh: true }), model.get("k(0)"));
  for (const [rows, copy] of published) assert.deepEqual(rows, copy, "A published snapshot has changed.");
});

test("a live view reports a pause and a deletion, and is connected only while it has subscribers", async t => {
  const [stream, view] = await newView();
  let tickets = 0;
  const copy = liveView(() => [tickets++, admin.createTicket({ view })][1], quiet);
  const reaches = (status, size) => eventually(() => {
    assert.deepEqual([copy.getSnapshot().status, copy.getSnapshot().rows.size], [status, size]);
  });
  await admin.append(stream, { n: 1 }, { key: "a" });
  assert.deepEqual([copy.getSnapshot().status, tickets], ["loading", 0]);
  const unsubscribe = copy.subscribe(() => {});
  t.after(unsubscribe);
  await reaches("live", 1);
  await admin.call("POST", `/v1/views/${view}:pause`);
  await reaches("stale", 1);
  assert.match(copy.getSnapshot().message, /paused/);

  unsubscribe();
  await reaches("loading", 0);
  await admin.append(stream, { n: 2 }, { key: "b" });
  await assert.rejects(admin.getRow(view, "a"), { code: "view_stopped" });
  assert.deepEqual(await admin.getRow(view, "a", { fresh: false }), { n: 1 });
  await assert.rejects(admin.sql(`SELECT n FROM "${view}"`), { code: "view_stopped" });
  assert.deepEqual((await admin.sql(`SELECT n FROM "${view}"`, [], { fresh: false })).rows, [{ n: 1 }]);
  await admin.call("POST", `/v1/views/${view}:resume`);
  t.after(copy.subscribe(() => {}));
  await reaches("live", 2);
  assert.equal(tickets, 2);

  await admin.call("DELETE", `/v1/views/${view}`);
  await reaches("failed", 2);
  assert.ok(copy.getSnapshot().error instanceof millrace.NotFound);
});

test("a live view that exceeds a limit fails instead of reconnecting", async t => {
  let requests = 0;
  const problem = { status: 422, code: "sql_limit_exceeded", detail: "There are too many rows." };
  const limited = await listen(t, createServer((_, response) => {
    requests++;
    response.writeHead(200, { "content-type": "text/event-stream", "request-id": "1" });
    response.end(`event: snapshot\ndata: {}\n\nevent: problem\ndata: ${JSON.stringify(problem)}\n\n`);
  }));
  const copy = liveView(async () => `${limited}/v1/views/large/rows?ticket=t`, quiet);
  t.after(copy.subscribe(() => {}));
  await eventually(() => assert.equal(copy.getSnapshot().status, "failed"));
  assert.deepEqual([copy.getSnapshot().error.code, requests], [problem.code, 1]);
});

test("a live view follows a table, and passes on its warnings", async t => {
  assert.equal((await admin.createStream("declared", { table: true })).table, true);
  const table = await newStream();
  await admin.append(table, { n: 0 }, { key: "trimmed" });
  await admin.call("POST", `/v1/streams/${table}:trim`, { before: "tail" });
  await admin.call("PATCH", `/v1/streams/${table}`, { table: true });
  const warnings = [];
  const copy = liveView(() => admin.createTicket({ view: table }), { onWarning: text => warnings.push(text) });
  t.after(copy.subscribe(() => {}));
  await admin.append(table, { n: 1 }, { key: "a" });
  await eventually(() => assert.deepEqual([...copy.getSnapshot().rows], [["a", { n: 1 }]]));
  await admin.append(table, { _ab_cdc_deleted_at: "2026-01-01T00:00:00Z" }, { key: "a" });
  await eventually(() => assert.equal(copy.getSnapshot().rows.size, 0));
  assert.equal(warnings.filter(text => text.includes("had been trimmed")).length, 1);
});

test("a process that exits with buffered records warns about them", async () => {
  const stream = await newStream();
  const errorOutput = ending => new Promise(resolve => {
    const program = `
      import { Client } from "${new URL("../millrace.js", import.meta.url)}";
      const producer = new Client("${url}", { token: process.env.MILLRACE_TOKEN }).producer("${stream}");
      await producer.append(1);
      ${ending}`;
    execFile(process.execPath, ["--input-type=module", "-e", program], (...results) => resolve(results[2]));
  });
  const endings = ["process.exit()", "await producer.close(); process.exit()"];
  const [exited, closed] = await Promise.all(endings.map(errorOutput));
  assert.match(exited, /1 record for .* may be lost/);
  assert.doesNotMatch(closed, /lost|Error/);
});
