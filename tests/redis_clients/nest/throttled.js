// Starts a NestJS application for each Redis URL, with a route that allows five requests in two seconds and then blocks
// the visitor for three. Prints the statuses that visitors get, as JSON.
import "reflect-metadata";
import { setTimeout as sleep } from "node:timers/promises";
import { ThrottlerStorageRedisService } from "@nest-lab/throttler-storage-redis";
import { Controller, Get, Module } from "@nestjs/common";
import { APP_GUARD, NestFactory } from "@nestjs/core";
import { ThrottlerGuard, ThrottlerModule } from "@nestjs/throttler";

const BLOCKED_MS = 3000;

// Plain JavaScript has no syntax for decorators, so they are called.
class Pages {
  home() {
    return "page";
  }
}
Get()(Pages.prototype, "home", Object.getOwnPropertyDescriptor(Pages.prototype, "home"));
Controller()(Pages);

async function start(url) {
  const throttler = ThrottlerModule.forRoot({
    throttlers: [{ limit: 5, ttl: 2000, blockDuration: BLOCKED_MS }],
    getTracker: (request) => request.query.visitor,
    storage: new ThrottlerStorageRedisService(url),
  });
  class Application {}
  Module({ imports: [throttler], controllers: [Pages], providers: [{ provide: APP_GUARD, useClass: ThrottlerGuard }] })(
    Application,
  );
  const application = await NestFactory.create(Application, { logger: ["error"] });
  await application.listen(0, "127.0.0.1");
  return application.getUrl();
}

const addresses = await Promise.all(process.argv.slice(2).map(start));
const visit = async (visitor, turn) => (await fetch(`${addresses[turn % addresses.length]}/?visitor=${visitor}`)).status;

await Promise.all(addresses.map((_, turn) => visit("first", turn)));
const inTurn = [];
for (let turn = 0; turn < 7; turn++) inTurn.push(await visit("ada", turn));
const atOnce = (await Promise.all(Array.from({ length: 30 }, (_, turn) => visit("bob", turn)))).sort();
await sleep(BLOCKED_MS);
console.log(JSON.stringify({ inTurn, atOnce, afterBlock: await visit("ada", 0) }));
process.exit(0);
