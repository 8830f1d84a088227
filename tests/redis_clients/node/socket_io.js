// Two socket.io servers with the Redis adapter, each at a node of its own (test_socket_io.py).
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import test from "node:test";
import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import Redis from "ioredis";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

const urls = process.argv.slice(2);
const ioredis = (url) => new Redis(url);
const nodeRedis = (url) => createClient({ url }).connect();

async function serve(t, url, connect, adapter, key) {
  const [publisher, subscriber] = [await connect(url), await connect(url)];
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: adapter(publisher, subscriber, { key, channelPrefix: key }) });
  const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
  t.after(async () => {
    client.close();
    await server.close();
    await Promise.all([publisher.quit(), subscriber.quit()]);
  });
  const [[socket]] = await Promise.all([once(server, "connection"), new Promise((done) => client.on("connect", done))]);
  await socket.join("room");
  await subscriber.ping(); // The adapter does not wait for its subscriptions.
  return { server, client };
}

for (const [name, connect, adapter] of [
  ["ioredis", ioredis, createAdapter],
  ["node-redis", nodeRedis, createAdapter],
  ["sharded", nodeRedis, createShardedAdapter],
]) {
  test(name, { timeout: 60_000 }, async (t) => {
    const [first, second] = await Promise.all(urls.map((url) => serve(t, url, connect, adapter, name)));
    const [numbers, received] = [[...Array(500).keys()], []];
    const all = new Promise((done) => second.client.on("number", (number) => received.push(number) === 500 && done()));
    numbers.forEach((number) => first.server.to("room").emit("number", number));
    await all;
    assert.deepEqual(received, numbers);

    // These ask PUBSUB how many servers there are, and wait for an answer from each.
    const sockets = await first.server.fetchSockets();
    assert.deepEqual(sockets.map(({ id }) => id).sort(), [first.client.id, second.client.id].sort());
    first.server.on("question", (answer) => answer("first"));
    assert.deepEqual(await second.server.serverSideEmitWithAck("question"), ["first"]);
  });
}
