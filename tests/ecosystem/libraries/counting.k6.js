// Counts with go-redis 9, which is built into k6, until the key "stop" exists: see planned_work.py.
/* global __ENV, __VU */
const { Client } = require("k6/experimental/redis");

exports.options = { scenarios: { count: { executor: "per-vu-iterations", vus: 3, maxDuration: "1h" } } };

const nodes = __ENV.NODES.split(",");

exports.default = async function () {
  // Each client starts at another node, and learns the others from it.
  const [host, port] = nodes[__VU % nodes.length].split(":");
  const client = new Client({ masterName: "mymaster", socket: { host, port: Number(port) } });
  const loop = async () => {
    let replies = 0;
    while (replies % 50 !== 0 || !(await client.exists("stop"))) {
      await client.incr("go-redis");
      replies += 1;
    }
    await client.hincrby("replies", "go-redis", replies);
  };
  await Promise.all([loop(), loop()]);
};
