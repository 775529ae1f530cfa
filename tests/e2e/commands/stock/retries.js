// Writes with ioredis until stdin ends. Arguments: "once" or "plain", a port for checks, and the ports for writes.
// Prints "ready", then the numbers of rounds, of doubled writes, of lost writes and elements, and of errors.
const assert = require("node:assert/strict");
const Redis = require(process.env.IOREDIS ?? "ioredis");
const { useOnce } = require("../../../../examples/once.js");

const [mode, checkPort, ...ports] = process.argv.slice(2);
let isOver = false;

async function connect(port, options) {
  const client = new Redis(Number(port), options).on("error", () => {});
  return mode === "once" ? useOnce(client) : client;
}

async function checkArgumentsAndRepliesKeepTheirForms() {
  const client = await connect(checkPort, { keyPrefix: "js:" });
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
  await assert.rejects(client.multi().incr("n").call("NOSUCH").exec(), /EXECABORT/);
  assert.deepEqual((await client.multi().publish("channel", 1).exec()).flat(), [null, 0]);
  // Commands that wait for a connection keep their order.
  await new Promise((resolve) => client.once("close", resolve).disconnect(true));
  assert.deepEqual(await Promise.all([client.incr("n"), client.get("n"), client.incr("n")]), [3, "3", 4]);
}

// The first attempt is answered with an error that may pass, and the application has changed the database by then.
async function checkRepeatsKeepTheirDatabase() {
  const client = await connect(checkPort);
  const increment = new Redis.Command("incr", ["js:selected"]);
  const { toWritable } = increment;
  increment.toWritable = (socket) => {
    const request = toWritable.call(increment, socket);
    if (client.condition.select === 0 && !increment.wasRefused) {
      increment.wasRefused = true;
      const { resolve } = increment;
      increment.resolve = () => {
        increment.resolve = resolve;
        increment.reject(new Error("UNCERTAIN perhaps"));
      };
    }
    return request;
  };
  assert.deepEqual(await Promise.all([client.sendCommand(increment), client.select(1)]), [1, "OK"]);
  assert.deepEqual([await client.get("js:selected"), await client.select(0), await client.get("js:selected")], [null, "OK", "1"]);
}

async function work(client, number) {
  const [one, first, last, queue, piped] = ["i", "a", "z", "q", "p"].map((key) => `${key}:js:${mode}:${number}`);
  const duplicate = client.duplicate().on("error", () => {});
  client.defineCommand("both", { numberOfKeys: 2, lua: "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])" });
  const [calls, popped] = [new Map(), []];
  let [rounds, errors] = [0, 0];
  const throwFirst = (replies) => replies.forEach(([error]) => assert.ifError(error));
  const writes = [
    [[one], () => client.incr(one)],
    [[first, last], () => client.multi().incr(first).incr(last).exec()],
    [[first, last], () => client.both(first, last)],
    [[piped, piped], () => client.pipeline().incr(piped).incr(piped).exec().then(throwFirst)],
    [[piped, first, last], () => client.pipeline().incr(piped).multi().incr(first).incr(last).exec().exec().then(throwFirst)],
    [[one], () => duplicate.incr(one)],
    [[first, last], () => Promise.all([duplicate.multi({ pipeline: false }), duplicate.incr(first), duplicate.incr(last), duplicate.exec()])],
    [[one, first, last], () => Promise.all([client.multi().incr(first).incr(last).exec(), client.incr(one)])],
    [[], async () => popped.push((await client.multi().blpop(queue, 1).exec())[0][1]?.[1] ?? null)],
    [[], () => client.rpush(queue, 2 * rounds, 2 * rounds + 1)],
    [[], async () => popped.push(await client.lpop(queue))],
  ];
  for (; !isOver || rounds === 0; rounds++) {
    for (const [counters, write] of writes) {
      counters.forEach((key) => calls.set(key, (calls.get(key) ?? 0) + 1));
      await write().catch((error) => console.error(++errors, error.message));
    }
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  const checker = await connect(checkPort);
  const surplus = new Array(2 * rounds).fill(-1);
  for (const element of [...popped, ...(await checker.lrange(queue, 0, -1))]) if (element !== null) surplus[element]++;
  for (const [key, count] of calls) surplus.push((await checker.get(key)) - count);
  const sum = (sign) => surplus.reduce((sum, it) => sum + Math.max(sign * it, 0), 0);
  return [rounds, sum(1), sum(-1), errors];
}

async function main() {
  if (mode === "once") await checkArgumentsAndRepliesKeepTheirForms();
  if (mode === "once") await checkRepeatsKeepTheirDatabase();
  const clients = await Promise.all(ports.map((port) => connect(port)));
  // The first client has the defaults of ioredis.
  clients.slice(1).forEach((client) => (client.options.commandTimeout = 500));
  process.stdin.resume().once("end", () => (isOver = true));
  console.log("ready");
  const results = await Promise.all(clients.map(work));
  console.log(results.reduce((sums, result) => sums.map((sum, at) => sum + result[at])).join(" "));
}

main().then(() => process.exit(0));
