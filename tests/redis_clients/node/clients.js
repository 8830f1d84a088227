// Node.js clients against the nodes that test_redis_libraries.py names.
import assert from "node:assert/strict";
import { once } from "node:events";
import test from "node:test";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import Redis from "ioredis";
import { createClient } from "redis";
import { Semaphore } from "redis-semaphore";
import Redlock from "redlock";

const { FIRST_URL, SECOND_URL, CLUSTER_URL } = process.env;
assert(FIRST_URL && SECOND_URL && CLUSTER_URL, "run .ci/redis");
const keys = Array.from({ length: 40 }, (_, number) => `key:${number}`).sort();

test("ioredis", async (t) => {
  const [first, second] = [new Redis(FIRST_URL), new Redis(SECOND_URL)];
  t.after(() => [first, second].forEach((client) => client.disconnect()));
  await first.pipeline(keys.map((key) => ["set", key, key, "EX", 600])).exec();
  assert.deepEqual(await second.mget(keys), keys);
  assert.deepEqual((await second.scanStream({ match: "key:*" }).toArray()).flat().sort(), keys);
  assert.deepEqual(await first.multi().hset("h", { a: 1 }).hgetall("h").exec(), [[null, 1], [null, { a: "1" }]]);
  first.defineCommand("count", { numberOfKeys: 1, lua: "return redis.call('incr', KEYS[1])" });
  await Promise.all(keys.flatMap(() => [first.count("n"), second.incr("n")]));
  assert.equal(await second.get("n"), "80");
});

test("ioredis as a cluster client", async (t) => {
  const cluster = new Redis.Cluster([CLUSTER_URL]);
  t.after(() => cluster.disconnect());
  await Promise.all(keys.map((key) => cluster.set(key, key)));
  assert.deepEqual(await Promise.all(keys.map((key) => cluster.get(key))), keys);
  const shares = await Promise.all(cluster.nodes("master").map((node) => node.keys("*")));
  assert.equal(shares.length, 3);
  assert.deepEqual(shares.flat().sort(), keys);
});

test("redis-semaphore", async (t) => {
  const clients = [new Redis(FIRST_URL), new Redis(SECOND_URL)];
  t.after(() => clients.forEach((client) => client.disconnect()));
  const options = { lockTimeout: 600_000, acquireAttemptsLimit: 1, refreshInterval: 0 };
  const semaphores = keys.slice(0, 8).map((_, at) => new Semaphore(clients[at % 2], "pool", 3, options));
  const granted = await Promise.all(semaphores.map((semaphore) => semaphore.tryAcquire()));
  assert.equal(granted.filter(Boolean).length, 3);
  await semaphores[granted.indexOf(true)].release();
  assert.equal(await semaphores[granted.indexOf(false)].tryAcquire(), true);
  assert.equal(await semaphores[granted.lastIndexOf(false)].tryAcquire(), false);
});

test("redlock locks one resource, and its scripts on several are refused with nothing applied", async (t) => {
  const client = new Redis(FIRST_URL);
  t.after(() => client.disconnect());
  const redlock = new Redlock([client], { retryCount: 0 });
  const errors = [];
  redlock.on("clientError", (error) => errors.push(error.message));
  const both = ["resource:1", "resource:2"];
  await assert.rejects(redlock.lock(both, 600_000));
  assert.equal(await client.exists(both), 0);

  const lock = await redlock.lock(both[0], 600_000);
  await client.set(both[1], lock.value);
  await assert.rejects(redlock.unlock({ ...lock, resource: both }));
  assert.equal(await client.exists(both), 2);
  assert.ok(errors.length >= 2 && errors.every((text) => text.includes("only one key")), errors.join());
  await lock.unlock();
  assert.equal(await client.exists(both[0]), 0);
});

test("connect-redis on node-redis", async (t) => {
  async function application(url) {
    const client = await createClient({ url }).connect();
    const store = new RedisStore({ client });
    const server = express()
      .use(session({ store, secret: "test", resave: false, saveUninitialized: false }))
      .post("/", (request, response) => response.json((request.session.user = "ada")))
      .get("/", (request, response) => response.json(request.session.user ?? null))
      .listen(0, "127.0.0.1");
    t.after(() => (server.close(), client.destroy()));
    await once(server, "listening");
    return { store, url: `http://127.0.0.1:${server.address().port}` };
  }
  const [first, second] = await Promise.all([FIRST_URL, SECOND_URL].map(application));
  const login = await fetch(first.url, { method: "POST" });
  await login.json();
  const headers = { cookie: login.headers.get("set-cookie").split(";")[0] };
  const user = async () => (await fetch(second.url, { headers })).json();
  assert.equal(await user(), "ada");
  assert.equal(await first.store.length(), 1);
  await first.store.clear();
  assert.equal(await user(), null);
});
