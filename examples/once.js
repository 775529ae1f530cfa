// Makes the writes of an ioredis client safe to retry: each gets an id, and runs at most once.
//
//     const client = await useOnce(new Redis(7001));
//     await client.incrby("balance", 25);
//
// Copy this file into your project. docs/manual/retries.md explains it.

// For how long a write is repeated. This must be well below the ten minutes for which its receipt is kept.
const PATIENCE_MS = 60_000;
const TEMPORARY = /^(UNCERTAIN|NOQUORUM|CLUSTERDOWN|LOADING) |^Command aborted|^Reached the max retries/;
const LOST_WATCH = "The connection with the WATCH was lost. The transaction may have run.";
const TOO_LATE = "The connection was lost for too long. The write may have run.";

/**
 * The parts of ioredis's class that are used here.
 * @typedef {object} Command
 * @property {string} name
 * @property {unknown[]} args
 * @property {Promise<unknown>} promise
 * @property {(error: Error) => void} reject
 * @property {(socket: object) => any} toWritable returns a string or a Buffer
 */

/**
 * Puts `KV.ONCE id` in front of a command whenever it is sent, unless it has an id of its own.
 * @param {Command} command
 * @param {string} id
 */
function giveId(command, id) {
  if (command.name.toLowerCase() === "kv.once") return;
  const toWritable = command.toWritable.bind(command);
  command.toWritable = (socket) => {
    const request = toWritable(socket);
    const start = request.indexOf("\n") + 1;
    const head = `*${Number(request.slice(1, start).toString()) + 2}\r\n$7\r\nKV.ONCE\r\n$${id.length}\r\n${id}\r\n`;
    const [rest, bytes] = [request.slice(start), request.constructor];
    return typeof request === "string" ? head + rest : bytes.concat([bytes.from(head), rest]);
  };
}

/**
 * Calls `resend` instead of failing a command with an error that may pass.
 * @param {Command} command
 * @param {() => void} resend
 */
function repeat(command, resend) {
  const [deadline, reject] = [Date.now() + PATIENCE_MS, command.reject];
  let pauseMs = 5;
  command.reject = (error) => {
    if (!TEMPORARY.test(error.message) || Date.now() > deadline) return reject(error);
    pauseMs = Math.min(2 * pauseMs, 1000);
    setTimeout(resend, pauseMs);
  };
}

/**
 * Changes a client so that its writes, scripts, pipelines and transactions use KV.ONCE. Returns the client.
 * @param {any} client
 */
async function useOnce(client) {
  const names = (/** @type {string} */ category) => client.call("COMMAND", "LIST", "FILTERBY", "ACLCAT", category);
  const writes = new Set([...(await names("write")), "eval", "evalsha", "fcall"]);
  for (const name of await names("blocking")) writes.delete(name);

  function isWrite(/** @type {Command} */ { name, args }) {
    const words = [name, ...args.slice(0, 8)].map((arg) => (typeof arg === "string" ? arg.slice(0, 20).toLowerCase() : ""));
    if (words[0] === "xreadgroup") return !words.includes("block");
    return writes.has(name.toLowerCase()) || writes.has(`${words[0]}|${words[1]}`);
  }

  const sendCommand = client.sendCommand.bind(client);
  /** @type {WeakMap<Command, () => string>} For each command that was seen: why it must not be sent now, if so. */
  const refusals = new WeakMap();
  /** @type {Map<string, string>} After NOSCRIPT, ioredis calls the script again. That call must keep the id. */
  const refusedIds = new Map();
  /** @type {Command[]} The commands of the open transaction, from its MULTI on. */
  let multi = [];
  /** @type {object | undefined} The connection on which WATCH was sent. */
  let watching;

  function send(/** @type {Command} */ command, /** @type {object=} */ pipeline = undefined) {
    const refusal = refusals.get(command)?.();
    if (refusal) command.reject(new Error(refusal));
    else sendCommand(command, pipeline);
    if (command.name.toLowerCase() === "watch") watching = client.stream;
    return command.promise;
  }

  /** Stops commands from being sent once their receipt may have expired, or their WATCH is lost. They go together or not at all. */
  function guard(/** @type {Command[]} */ commands, /** @type {object=} */ watched = undefined) {
    const deadline = Date.now() + 2 * PATIENCE_MS;
    let refusal = "";
    commands.forEach((command) => refusals.set(command, () => refusal));
    refusals.set(commands[0], () => {
      if (watched && (watched !== client.stream || client.status !== "ready")) refusal = LOST_WATCH;
      return (refusal ||= Date.now() > deadline ? TOO_LATE : "");
    });
  }

  function prepareWrite(/** @type {Command} */ command) {
    const call = command.name === "evalsha" ? JSON.stringify(command.args) : "";
    const [id, reject] = [refusedIds.get(call) ?? crypto.randomUUID(), command.reject];
    refusedIds.delete(call);
    command.reject = (error) => {
      if (call && error.message.startsWith("NOSCRIPT ")) refusedIds.set(call, id);
      reject(error);
    };
    giveId(command, id);
    guard([command]);
    repeat(command, () => send(command));
  }

  function sendTransaction(/** @type {Command[]} */ commands, /** @type {object} */ pipeline) {
    if (commands.some(isWrite)) {
      giveId(commands[1], crypto.randomUUID());
      guard(commands, watching);
      // A new connection has no WATCH, so only the application can begin such a transaction again.
      if (!watching) repeat(commands[commands.length - 1], () => commands.forEach((command) => send(command)));
    }
    commands.forEach((command) => send(command, pipeline));
  }

  client.sendCommand = (/** @type {Command} */ command, /** @type {object=} */ pipeline) => {
    // After a reconnect, ioredis itself sends commands again.
    if (refusals.has(command)) return send(command);
    refusals.set(command, () => "");
    const name = command.name.toLowerCase();
    if (multi.length === 0 && name !== "multi") {
      if (name === "unwatch") watching = undefined;
      if (isWrite(command)) prepareWrite(command);
      return send(command, pipeline);
    }
    multi.push(command);
    // The commands of `multi({ pipeline: false })` cannot wait for their EXEC.
    if (!pipeline) send(command);
    if (name === "exec" || name === "discard") {
      if (pipeline) sendTransaction(multi, pipeline);
      [multi, watching] = [[], undefined];
    }
    return command.promise;
  };
  return client;
}

module.exports = { useOnce };
