// Writes with ioredis in Sentinel and in cluster mode while the first node is cut off. Arguments: the addresses of the nodes.
// Prints "ready", and waits for a line. Then the same clients write, and so do new ones. Prints the number of acknowledged writes.
const { once } = require("node:events");
// The version that docs/reference/clients.md lists as tested.
const Redis = require("ioredis5.9");

const WRITES = 10;
const nodes = process.argv.slice(2).map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
let lastError;

setTimeout(() => {
  throw new Error(`the writes did not go on: ${lastError}`);
}, 90_000);

function connect() {
  const clients = [new Redis({ sentinels: [...nodes], name: "mymaster" }), new Redis.Cluster([...nodes])];
  clients.forEach((client) => client.on("error", () => {}));
  return clients;
}

// Tries again after an error, as an application does. It never creates another client for that.
async function writeAll(clients) {
  let written = 0;
  while (written < clients.length * WRITES) {
    try {
      await clients[Math.floor(written / WRITES)].incr("js");
      written += 1;
    } catch (error) {
      lastError = error;
      await new Promise((resolve) => setTimeout(resolve, 50));
    }
  }
  return written;
}

async function main() {
  const old = connect();
  const before = await writeAll(old);
  console.log("ready");
  await once(process.stdin, "data");
  console.log(String(before + (await writeAll(old)) + (await writeAll(connect()))));
}

main().then(() => process.exit(0));
