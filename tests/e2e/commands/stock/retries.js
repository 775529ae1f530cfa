// Writes with ioredis until stdin ends. Arguments: "once" or "plain", and the ports of the nodes.
// Prints "ready", then the numbers of rounds, of doubled writes, of lost writes and elements, and of errors.
const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { useOnce } = require("../../../../examples/once.js");

const [mode, ...ports] = process.argv.slice(2);
let isOver = false;

async function connect(port, options) {
  const client = new Redis(Number(port), options).on("error", () => {});
  return mode === "once" ? useOnce(client) : client;
}

async function checkArgumentsAndRepliesKeepTheirForms() {
  const client = await connect(ports[0], { keyPrefix: "js:" });
  assert.equal(await client.hset("hash", { text: "é", bytes: Buffer.from([255]) }), 2);
  assert.deepEqual(await client.hgetBuffer("hash", "bytes"), Buffer.from([255]));
  assert.equal(await client.blpop("none", 0.01), null);
  await client.watch("hash");
  const replies = await client.multi().hget("hash", "text").hdel("hash", "text").exec();
  assert.deepEqual(replies.flat(), [null, "é", null, 1]);
  const ownId = () => client.call("KV.ONCE", "own", "INCR", "js:own");
  assert.deepEqual([await ownId(), await ownId()], [1, 1]);
  client.defineCommand("count", { numberOfKeys: 1, lua: "return redis.call('incr', KEYS[1])" });
  assert.deepEqual([await client.count("c"), await client.script("FLUSH"), await client.count("c")], [1, "OK", 2]);
  await client.watch("c");
  await new Promise((resolve) => client.once("ready", resolve).disconnect(true));
  await assert.rejects(client.multi().incr("c").exec(), /WATCH was lost/);
  assert.equal(await client.multi({ pipeline: false }), "OK");
  assert.deepEqual([await client.incr("n"), await client.incr("n")], ["QUEUED", "QUEUED"]);
  assert.deepEqual((await client.exec()).flat(), [null, 1, null, 2]);
}

async function work(client, port) {
  const [one, first, last, queue, piped] = ["i", "a", "z", "q", "p"].map((key) => `${key}:js:${mode}:${port}`);
  client.defineCommand("both", { numberOfKeys: 2, lua: "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])" });
  const [calls, popped] = [new Map(), []];
  let [rounds, errors] = [0, 0];
  const throwFirst = (replies) => replies.forEach(([error]) => assert.ifError(error));
  const writes = [
    [[one], () => client.incr(one)],
    [[first, last], () => client.multi().incr(first).incr(last).exec()],
    [[first, last], () => client.both(first, last)],
    [[piped, piped], () => client.pipeline().incr(piped).incr(piped).exec().then(throwFirst)],
    [[], () => client.rpush(queue, 2 * rounds, 2 * rounds + 1)],
    [[], async () => popped.push(await client.lpop(queue))],
  ];
  for (; !isOver; rounds++) {
    for (const [counters, write] of writes) {
      counters.forEach((key) => calls.set(key, (calls.get(key) ?? 0) + 1));
      await write().catch((error) => console.error(++errors, error.message));
    }
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  const surplus = new Array(2 * rounds).fill(-1);
  for (const element of [...popped, ...(await client.lrange(queue, 0, -1))]) if (element !== null) surplus[element]++;
  for (const [key, count] of calls) surplus.push((await client.get(key)) - count);
  const sum = (sign) => surplus.reduce((sum, it) => sum + Math.max(sign * it, 0), 0);
  return [rounds, sum(1), sum(-1), errors];
}

async function main() {
  if (mode === "once") await checkArgumentsAndRepliesKeepTheirForms();
  const clients = await Promise.all(ports.map((port) => connect(port)));
  process.stdin.resume().once("end", () => (isOver = true));
  console.log("ready");
  const results = await Promise.all(clients.map((client, at) => work(client, ports[at])));
  console.log(results.reduce((sums, result) => sums.map((sum, at) => sum + result[at])).join(" "));
}

main().then(() => process.exit(0));
