// Keyv, cache-manager and Express sessions, each with its Redis store.
import assert from "node:assert/strict";
import KeyvRedis from "@keyv/redis";
import { createCache } from "cache-manager";
import { RedisStore } from "connect-redis";
import Keyv from "keyv";
import { createClient } from "redis";

const url = `redis://127.0.0.1:${process.env.REDIS_PORT}`;

const keyv = new Keyv(new KeyvRedis(`${url}/9`), { namespace: "app" });
keyv.on("error", (error) => {
  throw error;
});
await keyv.set("object", { a: [1, 2] }, 100_000);
assert.deepEqual(await keyv.get("object"), { a: [1, 2] });
const long = "x".repeat(20 << 20);
await keyv.set("long", long);
assert.equal(await keyv.get("long"), long);
assert.equal(await keyv.has("object"), true);
assert.equal(await keyv.delete("object"), true);
assert.equal(await keyv.get("object"), undefined);
await keyv.clear();
assert.equal(await keyv.get("long"), undefined);

const cache = createCache({ stores: [new Keyv(new KeyvRedis(`${url}/10`))], ttl: 60_000 });
let made = 0;
const make = async () => ++made;
assert.equal(await cache.wrap("key", make), 1);
assert.equal(await cache.wrap("key", make), 1);
await cache.mset([{ key: "a", value: 1 }, { key: "b", value: 2 }]);
assert.deepEqual(await cache.mget(["a", "b", "none"]), [1, 2, undefined]);
await cache.clear();
assert.equal(await cache.get("a"), undefined);

const client = await createClient({ url: `${url}/11` }).connect();
const sessions = new RedisStore({ client, prefix: "session:" });
await sessions.set("id", { cookie: { maxAge: 60_000 }, user: 3 });
assert.equal((await sessions.get("id")).user, 3);
await sessions.touch("id", { cookie: { maxAge: 60_000 } });
assert.deepEqual(await sessions.ids(), ["id"]);
assert.equal(await sessions.length(), 1);
await sessions.destroy("id");
assert.ok(!(await sessions.get("id")));
await sessions.clear();
process.exit(0);
