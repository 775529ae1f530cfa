// Full scans by node-redis 4, which keeps cursors in doubles, and by ioredis. Argument: the port.
const assert = require("assert");
const { createHash } = require("crypto");
const Redis = require("ioredis");
const { createClient } = require("redis");

const names = Array.from({ length: 1000 }, (_, n) => `sess:${createHash("md5").update(String(n)).digest("hex")}`).sort();

async function findsAll(iterator, namesOf = (name) => [name]) {
  const found = [];
  for await (const item of iterator) {
    found.push(...namesOf(item));
    assert(found.length < 10 * names.length, "the scan does not end");
  }
  assert.equal(new Set(found).size, names.length);
  assert.deepEqual(found.sort(), names);
}

async function main() {
  const port = Number(process.argv[2]);
  const client = await createClient({ socket: { host: "127.0.0.1", port } }).connect();
  await client.flushAll();
  await client.mSet(names.map((name) => [name, "1"]));
  await findsAll(client.scanIterator());
  await findsAll(new Redis(port, "127.0.0.1").scanStream(), (page) => page);
  await client.hSet("h", new Map(names.map((name) => [name, "1"])));
  await client.sAdd("s", names);
  await client.zAdd("z", names.map((value, score) => ({ value, score })));
  await findsAll(client.scanIterator({ MATCH: "sess:*" }));
  await findsAll(client.hScanIterator("h"), ({ field }) => [field]);
  await findsAll(client.sScanIterator("s"));
  await findsAll(client.zScanIterator("z"), ({ value }) => [value]);
}

main().then(() => process.exit(0));
