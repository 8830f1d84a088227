// The part of ioredis and node-redis in test_following.py, which describes the program.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { createClient, createCluster, createSentinel } from "redis";

const plan = JSON.parse(process.env.PLAN);
const url = `redis://${plan.proxy}`;
const quiet = (client) => client.on("error", () => {});
const itself = (client) => [client];

// Each has a client, and a function that returns the clients to scan.
const clients = {
  "ioredis/proxy": [quiet(new Redis(url)), itself],
  "ioredis/sentinel": [quiet(new Redis({ sentinels: [...plan.nodes], name: "any" })), itself],
  "ioredis/cluster": [quiet(new Redis.Cluster([...plan.nodes])), (cluster) => cluster.nodes("master")],
  "node-redis/proxy": [await quiet(createClient({ url })).connect(), itself],
  "node-redis/sentinel": [await quiet(createSentinel({ sentinelRootNodes: plan.nodes, name: "any" })).connect(), itself],
  "node-redis/cluster": [
    await quiet(createCluster({ rootNodes: plan.nodes.map((socket) => ({ socket })) })).connect(),
    (cluster) => Promise.all(cluster.masters.map((master) => cluster.nodeClient(master))),
  ],
};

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

for (const name in clients) for (let lane = 0; lane < plan.lanes; lane++) count(name, lane);
for await (const name of createInterface(process.stdin)) if (name in clients) report(name, "scan", () => scan(name));
process.exit();
