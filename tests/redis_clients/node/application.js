// The part of ioredis and node-redis in tests/support/clients/failover.py, which describes the program.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { createClient, createCluster, createSentinel } from "redis";

const plan = JSON.parse(process.env.PLAN);
const url = ([{ host, port }]) => `redis://${host}:${port}`;
const quiet = (client) => client.on("error", () => {});
const itself = (client) => [client];

// Each returns a client, and a function that returns the clients to scan.
const ways = {
  "ioredis/proxy": (nodes) => [quiet(new Redis(url(nodes))), itself],
  "ioredis/sentinel": (nodes) => [quiet(new Redis({ sentinels: nodes, name: "any" })), itself],
  "ioredis/cluster": (nodes) => [quiet(new Redis.Cluster(nodes)), (cluster) => cluster.nodes("master")],
  "node-redis/proxy": async (nodes) => [await quiet(createClient({ url: url(nodes) })).connect(), itself],
  "node-redis/sentinel": async (nodes) => [
    // By default, it would repeat the commands in flight whenever it moves to another master.
    await quiet(createSentinel({ sentinelRootNodes: nodes, name: "any", maxCommandRediscovers: 0 })).connect(),
    itself,
  ],
  "node-redis/cluster": async (nodes) => [
    await quiet(createCluster({ rootNodes: nodes.map((socket) => ({ socket })) })).connect(),
    (cluster) => Promise.all(cluster.masters.map((master) => cluster.nodeClient(master))),
  ],
};
const clients = {};

async function report(name, task, call) {
  const result = await call().catch((error) => `failed ${JSON.stringify(String(error))}`);
  console.log(`${name} ${task} ${result}`);
}

async function count(name, lane) {
  for (let step = 0; ; step++) {
    await report(name, lane, async () => clients[name][0].incr(`step:${name}:${lane}:${step % plan.counters}`));
    await sleep(plan.pause_ms);
  }
}

async function scan(name) {
  const [client, parts] = clients[name];
  const found = new Set();
  for (const part of await parts(client)) {
    let cursor = "0";
    do {
      const page = name.startsWith("ioredis")
        ? await part.scan(cursor, "MATCH", "page:*", "COUNT", 1000)
        : await part.scan(cursor, { MATCH: "page:*", COUNT: 1000 }).then((reply) => [reply.cursor, reply.keys]);
      cursor = page[0];
      page[1].forEach((key) => found.add(key));
    } while (cursor !== "0");
  }
  return found.size;
}

async function start(name, addresses) {
  const nodes = addresses.map((address) => address.split(":")).map(([host, port]) => ({ host, port: Number(port) }));
  clients[name] = await ways[name.split("/", 2).join("/")](nodes);
  for (let lane = 0; lane < plan.lanes; lane++) count(name, lane);
}

for await (const line of createInterface(process.stdin)) {
  const [order, name, ...addresses] = line.split(" ");
  if (order === "start") start(name, addresses);
  else report(name, "scan", () => scan(name));
}
process.exit();
