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
const TOO_LATE = "There was no reply for too long. The write may have run.";
// The commands with which ioredis sets up a new connection.
const HANDSHAKE = new Set(["auth", "hello", "select", "client", "readonly", "info"]);

/**
 * The parts of ioredis's class that are used here.
 * @typedef {object} Command
 * @property {string} name
 * @property {unknown[]} args
 * @property {Promise<unknown>} promise
 * @property {number=} pipelineIndex
 * @property {(reply: unknown) => void} resolve
 * @property {(error: Error) => void} reject
 * @property {(socket: object) => any} toWritable returns a string or a Buffer
 */

/** @typedef {Record<"reads" | "writes" | "blocking", Set<string>>} Categories the names of the server's commands */

/** @type {WeakSet<object>} */
const wrappedClients = new WeakSet();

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
 * One write, or a transaction from its MULTI to its EXEC. A request is always written whole, to one connection.
 * While it waits in a queue of ioredis, its last command stands for all.
 */
class WholeRequest {
  #attempts = 0;
  #isSettled = false;
  /** Whether a command of this attempt has met an error that may pass. */
  #mayPass = false;
  /** @type {number | undefined} The database of the first attempt. */
  #database;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timeout;

  /**
   * @param {Wrapper} wrapper
   * @param {Command[]} commands
   * @param {Command[]} watches the WATCH commands on which a transaction relies
   */
  constructor(wrapper, commands, watches) {
    this.wrapper = wrapper;
    this.commands = commands;
    this.watches = watches;
    this.last = commands[commands.length - 1];
    const [{ resolve }, rejects] = [this.last, commands.map((command) => command.reject)];
    /** Ends the request. Commands that have their reply ignore the error. */
    this.fail = (/** @type {Error} */ error) => {
      this.#settle();
      rejects.forEach((reject) => reject(error));
    };
    this.deadline = setTimeout(() => this.fail(new Error(TOO_LATE)), PATIENCE_MS);
    commands.forEach((command, index) => {
      // The timers of ioredis would fail a command that may still run.
      Object.assign(command, { pipelineIndex: undefined, setTimeout() {}, setBlockingTimeout() {} });
      command.reject = (error) => (TEMPORARY.test(error.message) ? (this.#mayPass = true) : rejects[index](error));
    });
    this.last.reject = (error) => this.#repeatOrFail(error);
    this.last.resolve = (reply) => {
      this.#settle();
      resolve(reply);
    };
  }

  /** Writes the request, or queues it until the client has a connection. */
  send() {
    const { client } = this.wrapper;
    if (this.#isSettled) return;
    clearTimeout(this.#timeout);
    if (client.status !== "ready" || !client.stream.writable) return this.wrapper.pass(this.last);
    if (!this.watches.every((watch) => this.wrapper.isInForce(watch))) return this.fail(new Error(LOST_WATCH));

    const [socket, current, timeoutMs] = [client.stream, client.condition.select, client.options.commandTimeout];
    this.#database ??= current;
    this.#mayPass = false;
    if (this.#database !== current) this.wrapper.select(this.#database);
    this.commands.forEach((command) => this.wrapper.pass(command));
    if (this.#database !== current) this.wrapper.select(current);
    // The next attempt gets a new connection, and twice the time.
    if (timeoutMs) this.#timeout = setTimeout(() => socket.destroy(), Math.min(timeoutMs * 2 ** this.#attempts, PATIENCE_MS));
    this.#attempts++;
  }

  #repeatOrFail(/** @type {Error} */ error) {
    clearTimeout(this.#timeout);
    const isOffline = this.#attempts > 0 && error.message.startsWith("Stream isn't writeable");
    const mayPass = isOffline || TEMPORARY.test(error.message) || (this.#mayPass && error.message.startsWith("EXECABORT "));
    // EXEC has ended the WATCH, so only the application can begin such a transaction again.
    if (mayPass && this.watches.length === 0) setTimeout(() => this.send(), Math.min(10 * 2 ** this.#attempts, 1000));
    else this.fail(error);
  }

  #settle() {
    this.#isSettled = true;
    [this.deadline, this.#timeout].forEach((timer) => clearTimeout(timer));
  }
}

/** Takes all commands of one client, and turns its writes and transactions into requests. */
class Wrapper {
  /** @type {WeakMap<Command, () => void>} For each command that was seen: what to do when ioredis sends it from a queue. */
  #senders = new WeakMap();
  /** @type {WeakMap<Command, object>} The connection to which each WATCH was last written. */
  #sockets = new WeakMap();
  /** @type {Map<string, string>} After NOSCRIPT, ioredis calls the script again. That call must keep the id. */
  #refusedIds = new Map();
  /** @type {Command[]} The commands of the open transaction, from its MULTI on. */
  #multi = [];
  /** @type {Command[]} */
  #watches = [];

  /**
   * @param {any} client
   * @param {Categories} categories
   */
  constructor(client, categories) {
    this.client = client;
    this.categories = categories;
    this.sendCommand = client.sendCommand.bind(client);
    /** The last connection that ioredis has set up. */
    this.readySocket = client.stream;
    client.on("ready", () => (this.readySocket = client.stream));
    /** Replaces a pipeline's own buffer, which writes nothing unless it gets every command of the pipeline. */
    this.batch = {
      isPipeline: true,
      destination: { redis: client },
      write(/** @type {unknown} */ bytes) {
        const socket = client.stream;
        socket.cork();
        socket.write(bytes);
        queueMicrotask(() => socket.uncork());
      },
    };
  }

  /** Hands a command to ioredis, which writes or queues it. */
  pass(/** @type {Command} */ command) {
    this.sendCommand(command, this.batch);
    if (command.name.toLowerCase() === "watch") this.#sockets.set(command, this.client.stream);
  }

  isInForce(/** @type {Command} */ watch) {
    return this.#sockets.get(watch) === this.client.stream;
  }

  /** Changes the database, also while the application has a transaction open. */
  select(/** @type {number=} */ database) {
    const open = this.#multi.splice(0);
    this.client.pipeline().select(database).exec();
    this.#multi = open;
  }

  /** Takes a command of the application, or one that ioredis sends again. */
  take(/** @type {Command} */ command, /** @type {boolean} */ isPipelined) {
    const [name, sender] = [command.name.toLowerCase(), this.#senders.get(command)];
    if (sender) return sender();
    const isHandshake = HANDSHAKE.has(name) && !isPipelined && this.client.stream !== this.readySocket;
    if (!isHandshake && (name === "multi" || this.#multi.length > 0)) return this.#queue(command, isPipelined);
    if (this.#isWrite(command) && !this.#mayBlock(command)) return this.#sendWrite(command);
    if (name === "watch") this.#watches.push(command);
    if (name === "unwatch") this.#watches = [];
    // Without an index, ioredis repeats a read even if the rest of its pipeline has been answered.
    if (this.categories.reads.has(name)) command.pipelineIndex = undefined;
    const send = () => (isPipelined || name === "watch" ? this.pass(command) : this.sendCommand(command));
    this.#senders.set(command, send);
    send();
  }

  #isWrite(/** @type {Command} */ { name, args }) {
    const subcommand = typeof args[0] === "string" ? args[0].slice(0, 20) : "";
    return [name, `${name}|${subcommand}`].some((each) => this.categories.writes.has(each.toLowerCase()));
  }

  #mayBlock(/** @type {Command} */ { name, args }) {
    if (name.toLowerCase() !== "xreadgroup") return this.categories.blocking.has(name.toLowerCase());
    const options = args.slice(3).map((arg) => String(arg).toLowerCase());
    return options.slice(0, options.indexOf("streams")).includes("block");
  }

  #sendWrite(/** @type {Command} */ command) {
    const call = command.name === "evalsha" ? JSON.stringify(command.args) : "";
    const [id, reject] = [this.#refusedIds.get(call) ?? crypto.randomUUID(), command.reject];
    this.#refusedIds.delete(call);
    command.reject = (error) => {
      if (call && error.message.startsWith("NOSCRIPT ")) this.#refusedIds.set(call, id);
      reject(error);
    };
    giveId(command, id);
    this.#start([command], []);
  }

  /** Keeps a transaction's commands until its last one. */
  #queue(/** @type {Command} */ command, /** @type {boolean} */ isPipelined) {
    const name = command.name.toLowerCase();
    this.#multi.push(command);
    if (name !== "exec" && name !== "discard") {
      // With `multi({ pipeline: false })`, the application waits for each reply.
      if (!isPipelined) command.resolve(name === "multi" ? "OK" : "QUEUED");
      return;
    }
    const [commands, watches] = [this.#multi.splice(0), this.#watches.splice(0)];
    if (commands.some((each) => this.#isWrite(each) || /^s?publish$/i.test(each.name))) giveId(commands[1], crypto.randomUUID());
    this.#start(commands, name === "exec" ? watches : []);
  }

  #start(/** @type {Command[]} */ commands, /** @type {Command[]} */ watches) {
    const request = new WholeRequest(this, commands, watches);
    commands.forEach((command) => this.#senders.set(command, () => command === request.last && request.send()));
    request.send();
  }
}

/**
 * Wraps a client and all its duplicates.
 * @param {any} client
 * @param {Categories} categories
 */
function wrap(client, categories) {
  if (wrappedClients.has(client)) return client;
  wrappedClients.add(client);
  const [wrapper, duplicate] = [new Wrapper(client, categories), client.duplicate.bind(client)];
  client.duplicate = (/** @type {object=} */ options) => wrap(duplicate(options), categories);
  client.sendCommand = (/** @type {Command} */ command, /** @type {object=} */ pipeline) => {
    wrapper.take(command, Boolean(pipeline));
    return command.promise;
  };
  return client;
}

/**
 * Changes a client so that its writes, scripts, pipelines and transactions use KV.ONCE. Returns the client.
 * @param {any} client
 */
async function useOnce(client) {
  if (client.isCluster) throw new TypeError("useOnce needs a Redis client, not a Cluster. Any node serves all keys.");
  const names = (/** @type {string} */ category) => client.call("COMMAND", "LIST", "FILTERBY", "ACLCAT", category);
  const [reads, writes, blocking] = await Promise.all(["read", "write", "blocking"].map(names));
  return wrap(client, { reads: new Set(reads), writes: new Set([...writes, "eval", "evalsha", "fcall"]), blocking: new Set(blocking) });
}

module.exports = { useOnce };
