// Waits for a new leader with node-redis 4 and ioredis. Argument: the port of a follower.
// Prints "ready", then the message that node-redis got, then the port that ioredis has moved to.
const Redis = require("ioredis");
const { createClient } = require("redis");

setTimeout(() => {
  throw new Error("no new leader was told");
}, 60_000);

const pause = () => new Promise((resolve) => setTimeout(resolve, 20));

async function main() {
  const follower = { host: "127.0.0.1", port: Number(process.argv[2]) };
  const client = new Redis({ sentinels: [follower], name: "shop", failoverDetector: true, maxRetriesPerRequest: null });
  client.on("error", () => {});
  await new Promise((resolve) => client.once("failoverSubscribed", resolve));
  let isListening = true;
  client.on("close", () => (isListening = false));
  client.on("failoverSubscribed", () => (isListening = true));
  await client.set("js", "1");
  const subscriber = await createClient({ socket: follower }).connect();
  let tell;
  const told = new Promise((resolve) => (tell = resolve));
  await subscriber.subscribe("+switch-master", (message) => message.startsWith("shop ") && tell(message));
  console.log("ready");
  const message = await told;
  console.log(message);
  // ioredis has no subscription while it reconnects. If the election ends just then, it stays at the follower that stood in for the leader.
  // It even gives up if the event comes while it asks for the address.
  if (!isListening) {
    while (client.status !== "ready" && client.status !== "end") await pause();
    if (client.status === "ready") await new Promise((resolve) => client.once("end", resolve).disconnect());
    client.connect().catch(() => {});
  }
  // Without the event, this waits for ever at a leader that hangs.
  const port = message.split(" ")[4];
  while (!(await client.info("server")).includes(`tcp_port:${port}\r`)) await pause();
  await client.incr("js");
  console.log(port);
}

main().then(() => process.exit(0));
