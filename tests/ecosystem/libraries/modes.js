// ioredis and node-redis. See run.py.
const assert = require("assert");
const { readFileSync } = require("fs");
const { setTimeout: sleep } = require("timers/promises");
const Redis = require("ioredis");
const { createClient, createCluster, createSentinel } = require("redis");

const settings = JSON.parse(process.argv[2]);
const nodes = settings.hosts.map((host) => ({ host, port: settings.port }));
const password = settings.password ?? undefined;
const tls = settings.ca ? { ca: readFileSync(settings.ca) } : undefined;
const options = (node) => ({ password, socket: { ...node, ...tls, tls: Boolean(tls) } });

async function primaries(client) {
  if (client instanceof Redis.Cluster) return client.nodes("master");
  return client.masters ? Promise.all(client.masters.map((node) => client.nodeClient(node))) : [client];
}

async function check(name, client, attempts) {
  try {
    assert.equal(await client.incr(name), await client.get(name), name);
    const keys = await Promise.all((await primaries(client)).map((node) => node.keys("key:*")));
    if (keys.length === 0) throw new Error("no primary is known yet");
    assert.equal(keys.flat().length, settings.keys, name);
  } catch (error) {
    if (attempts === 1 || error instanceof assert.AssertionError) throw new Error(name, { cause: error });
    await sleep(500);
    await check(name, client, attempts - 1);
  }
}

async function main() {
  const sentinel = { sentinels: nodes, name: "mymaster", password, sentinelPassword: password, tls, sentinelTLS: tls, enableTLSForSentinelMode: Boolean(tls) };
  const clients = {
    "ioredis single": new Redis({ ...nodes[1], password, tls }),
    "ioredis Sentinel": new Redis(sentinel),
    "ioredis Sentinel replica": new Redis({ ...sentinel, role: "slave" }),
    "ioredis cluster": new Redis.Cluster(nodes, {
      scaleReads: "slave",
      slotsRefreshInterval: 1000,
      slotsRefreshTimeout: 5000,
      redisOptions: { password, tls },
    }),
    "node-redis single": createClient(options(nodes[1])),
    "node-redis Sentinel": createSentinel({
      name: "mymaster",
      sentinelRootNodes: [...nodes],
      replicaPoolSize: 1,
      nodeClientOptions: options(),
      sentinelClientOptions: options(),
    }),
    "node-redis cluster": createCluster({ rootNodes: nodes.map(options), defaults: options(), useReplicas: true }),
  };
  if (settings.fault !== "kill") clients["node-redis moved"] = createClient(options(nodes[0]));
  Object.values(clients).forEach((client) => client.on("error", () => {}));
  for (const [name, client] of Object.entries(clients)) {
    if (name.startsWith("node-redis")) await client.connect();
    await check(name, client, 1);
  }
  console.log("ready");
  let isOver = false;
  process.stdin.once("data", () => (isOver = true));
  for (let count = 1; !isOver; count++) {
    if (settings.fault === "stop") assert.equal(await clients["node-redis moved"].incr("javascript"), count);
    await sleep(10);
  }
  for (const [name, client] of Object.entries(clients)) {
    await check(name, client, 30);
    console.log("ok", name);
  }
}

main().then(() => process.exit(0));
