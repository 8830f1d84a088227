// Stores a greeting with ioredis (`npm install ioredis`), and reads it back.
import Redis from "ioredis";

const cache = new Redis("redis://127.0.0.1:6379", { socketTimeout: 5000 });
await cache.set("greeting", "hello from Node.js", "EX", 60);
console.log(await cache.get("greeting"));
await cache.quit();
