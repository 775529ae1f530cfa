// Counts with ioredis until the key "stop" exists: see planned_work.py. Arguments: the addresses of the nodes.
const Redis = require("ioredis");

const sentinels = process.argv.slice(2).map((address) => ({ host: "127.0.0.1", port: Number(address.split(":")[1]) }));

async function count(name, failoverDetector) {
  const client = new Redis({ sentinels, name: "mymaster", failoverDetector });
  client.on("error", () => {});
  const loop = async () => {
    let replies = 0;
    while (replies % 50 !== 0 || !(await client.exists("stop"))) {
      await client.incr(name);
      replies += 1;
    }
    await client.hincrby("replies", name, replies);
  };
  await Promise.all([loop(), loop(), loop(), loop()]);
}

Promise.all([count("ioredis", false), count("ioredis-failoverDetector", true)]).then(() => process.exit(0));
