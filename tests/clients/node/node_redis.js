// node-redis over RESP2 and RESP3, and with client-side caching.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { createClient, RESP_TYPES } from "redis";

const url = `redis://127.0.0.1:${process.env.REDIS_PORT}/8`;
const large = randomBytes(20 << 20);

for (const RESP of [2, 3]) {
  const client = createClient({ url, RESP, name: "worker" });
  await client.connect();
  await client.flushDb();
  await client.set("small", "value", { expiration: { type: "EX", value: 100 } });
  assert.equal(await client.get("small"), "value");
  assert.ok((await client.ttl("small")) > 0);
  const buffers = client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
  await client.set("large", large);
  assert.ok(large.equals(await buffers.get("large")));
  const replies = await Promise.all(
    Array.from({ length: 1000 }, (_, number) => client.set(`key:${number}`, `${number}`)),
  );
  assert.equal(replies.length, 1000);
  assert.deepEqual(await client.multi().incr("counter").mGet(["key:1", "none"]).exec(), [1, ["1", null]]);
  const keys = new Set();
  for await (const some of client.scanIterator({ MATCH: "key:*" })) some.forEach((key) => keys.add(key));
  assert.equal(keys.size, 1000);
  assert.equal(await client.del([...keys]), 1000);
  const listener = client.duplicate();
  await listener.connect();
  const heard = new Promise((resolve) => listener.subscribe("channel", resolve));
  while ((await client.publish("channel", "hello")) === 0);
  assert.equal(await heard, "hello");
  listener.destroy();
  await client.close();
}

const writer = await createClient({ url }).connect();
const reader = await createClient({ url, RESP: 3, clientSideCache: { ttl: 0, maxEntries: 0 } }).connect();
await writer.set("cached", "1");
assert.equal(await reader.get("cached"), "1");
await writer.set("cached", "2");
const deadline = Date.now() + 10_000;
while ((await reader.get("cached")) !== "2") {
  assert.ok(Date.now() < deadline, "no invalidation was received");
  // A local cache hit does not yield to the event loop, so the client would never read its socket.
  await new Promise(setImmediate);
}
process.exit(0);
