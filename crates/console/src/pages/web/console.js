// Asks the node for its view of the cluster once a second, and shows it. Text from the cluster, such as names of keys, only ever becomes
// text: nothing here makes HTML of strings.

import { chart } from "/chart.js";
import { showLargest } from "/data/largest.js";
import { $, age, bytes, clock, count, duration, h, plural, short, show, syncTime, table } from "/elements.js";
import { eventsQuery, onEventsChoice, showEvents } from "/events.js";
import { onSlowChoice, showSlow, slowQuery } from "/slow.js";

const HOUR = 3600;
/// Rows of the table of moves.
const MOVES_MAX = 12;
/// The busiest range has the full colour if it serves at least so many commands a second.
const HOT = 100;

/// A number with a bar that shows its share, so that an imbalance strikes the eye.
function share(value, all) {
  if (value === undefined) return null;
  const bar = h("span", { class: "bar" });
  bar.style.width = `${(100 * value) / Math.max(1, ...all)}%`;
  return h("span", { class: "share" }, bar, h("span", {}, count(value)));
}

const VERDICTS = {
  healthy: ["well", "✓", "Healthy"],
  attention: ["urgent", "!", "Needs attention"],
  checking: ["", "…", "Checking"],
  degraded: ["urgent", "!", "Degraded"],
  unknown: ["urgent", "?", "Unknown"],
  "no-quorum": ["urgent", "✕", "Not serving"],
};
const mark = (sign) => h("span", { class: "mark", "aria-hidden": "true" }, sign);

/// Text whose parts between backticks are commands.
const withCode = (text) => text.split("`").map((part, place) => (place % 2 ? h("code", {}, part) : part));

/// The last verdict that rested on more than a passing state, and until when it stands in for one that does not.
let settled = { until: 0 };
const SETTLED_MS = 4000;
const CHECKING = { verdict: "checking", summary: "checking: something is changing; the page waits to see whether it lasts" };

function showVerdict(state) {
  const { is_settled, warnings } = state;
  if (is_settled) settled = { verdict: state.verdict, summary: state.summary, until: performance.now() + SETTLED_MS };
  const isUrgent = warnings.some((warning) => warning.is_urgent);
  const stands = is_settled || (performance.now() < settled.until && !isUrgent);
  const { verdict, summary } = stands ? settled : CHECKING;
  // The verdict is only about nodes and copies. It must not reassure above an urgent warning.
  const needsAttention = verdict === "healthy" && isUrgent;
  const [style, sign, word] = VERDICTS[needsAttention ? "attention" : verdict];
  let details = summary.slice(summary.indexOf(":") + 2);
  // Only the summary of a healthy cluster does not say what it counts.
  if (verdict === "healthy") details = details.replace(/^\d+ of \d+/, needsAttention ? "$& nodes serve" : "$& nodes");
  $("verdict").className = style;
  document.title = `${sign} ${word} · DSTORE`;
  show("verdict", [word, details], () => [h("strong", {}, mark(sign), word), h("span", {}, details)]);
  show("warnings", warnings, () =>
    warnings.map(({ is_urgent, what, advice }) =>
      h("li", { class: is_urgent ? "urgent" : "mild" }, mark("!"), h("span", {}, h("strong", {}, what), " ", ...withCode(advice))),
    ),
  );
}

function showFigures({ commands_per_second, clients, keys }, latest) {
  const time = (us) => (us === null || us === undefined ? ["–", ""] : duration(us));
  const figures = [
    ["Commands, last second", count(commands_per_second), ""],
    ["99 % of reads within", ...time(latest?.[3])],
    ["99 % of writes within", ...time(latest?.[4])],
    ["Clients", count(clients), ""],
    ["Keys", count(keys), ""],
  ];
  show("figures", figures, () =>
    figures.map(([name, value, unit]) => h("div", {}, h("dt", {}, name), h("dd", {}, value, unit ? h("small", {}, unit) : null))),
  );
}

const starvedStyle = (node) => (node.is_starved_awaited ? "urgent" : "mild");

/// The share of its cores that a node uses.
function processor(node) {
  const { used_millicores: used, allowed_millicores: allowed } = node;
  if (!Number.isFinite(used) || !allowed) return null;
  const percent = `${Math.min(100, Math.round((100 * used) / allowed))} %`;
  const cores = Math.round(allowed / 10) / 100;
  const all = h("span", { class: "soft", title: `of ${cores} ${cores === 1 ? "core" : "cores"}` }, ` of ${cores}`);
  return node.is_starved ? h("span", { class: starvedStyle(node) }, h("strong", {}, percent), all) : h("span", {}, percent, all);
}

function showNodes({ nodes, here, placement, second_site }) {
  const all = (figure) => nodes.map((node) => node[figure] ?? 0);
  const [commands, clients] = [all("commands_per_second"), all("clients")];
  const places = Object.fromEntries((placement?.nodes ?? []).map(({ node, place }) => [node, place.join(", ")]));
  const name = ({ node, address }) =>
    h(
      "span",
      {},
      h("strong", {}, short(node)),
      " ",
      h("span", { class: "soft" }, address + (node === here ? " · this page" : "")),
      places[node] ? h("small", { class: "soft" }, places[node]) : null,
    );
  const diskStyle = (node) => (node.is_disk_awaited ? "urgent" : "mild");
  const sync = (node) => {
    if (!Number.isFinite(node.sync_us)) return null;
    return node.is_disk_slow ? h("span", { class: diskStyle(node) }, h("strong", {}, syncTime(node))) : syncTime(node);
  };
  const state = (node) => {
    const { state, is_settled } = node;
    if (!is_settled) return h("span", { class: "soft" }, mark("…"), "changing");
    if (state === "ok" && node.is_disk_slow) return h("span", { class: diskStyle(node) }, mark("!"), "slow disk");
    if (state === "ok" && node.is_starved) return h("span", { class: starvedStyle(node) }, mark("!"), "lacks CPU");
    return h("span", { class: state === "ok" ? "well" : "urgent" }, mark(state === "ok" ? "✓" : "!"), state === "ok" ? "well" : state);
  };
  show("nodes", [nodes, places], () =>
    table(nodes, [
      ["Node", name],
      ["State", state],
      ["Leads", (node) => (node.version ? plural(node.leads, "range") : null), "number"],
      ["Commands/s", (node) => share(node.commands_per_second, commands), "number"],
      ["Clients", (node) => share(node.clients, clients), "number"],
      ["Entries behind", (node) => (node.lag === null ? null : count(node.lag)), "number"],
      ["CPU", processor, "number"],
      ["Memory", (node) => (node.memory_bytes ? bytes(node.memory_bytes) : null), "number"],
      ["Disk sync", sync, "number"],
      ["Free disk", (node) => (Number.isFinite(node.disk_free_bytes) ? bytes(node.disk_free_bytes) : null), "number"],
      ["Up for", (node) => (node.version ? age(node.uptime_s) : null), "number"],
      ["Version", (node) => node.version, "number"],
    ]),
  );
  $("second-site").hidden = second_site === null;
  $("second-site").textContent = second_site;
  const moving = nodes.filter(({ state, is_settled }) => is_settled && /joining|catching up|leaving/.test(state));
  const sentences = moving.map(({ node, state }) => `Node ${short(node)} is ${state}.`);
  if (placement?.crossings.percent) sentences.push(`${placement.crossings.percent} % of the commands need several ranges.`);
  if (placement?.ranges_moving) sentences.push(`${plural(placement.ranges_moving, "range")} on the move.`);
  $("moves").textContent = sentences.join(" ") || "No data is moving between nodes.";
}

/// How much of a limit is used, with a bar.
function fill({ bytes: size, bytes_max }) {
  if (bytes_max === 0 || size === null) return null;
  const bar = h("span", { class: "bar" });
  bar.style.width = `${Math.min(100, (100 * size) / bytes_max)}%`;
  return h("span", { class: "share" }, h("span", { class: "track" }, bar), h("span", {}, `${Math.round((100 * size) / bytes_max)} %`));
}

function showDatabases({ databases }) {
  const limit = ({ bytes_max, is_shared }) => (bytes_max === 0 ? "none" : `${bytes(bytes_max)}${is_shared ? ", shared" : ""}`);
  const ratio = ({ hits, misses }) => (hits + misses === 0 ? null : `${((100 * hits) / (hits + misses)).toFixed(1)} %`);
  show("databases", databases, () =>
    table(databases, [
      ["Database", (row) => (row.db === null ? h("strong", {}, "Cluster") : `db${row.db}`)],
      ["Keys", (row) => count(row.keys), "number"],
      ["Size", (row) => (row.bytes === null ? null : bytes(row.bytes)), "number"],
      ["Limit", ({ quota }) => (quota ? limit(quota) : ""), "number extra"],
      ["Used", ({ quota }) => (quota ? fill(quota) : ""), "number"],
      ["Policy", ({ quota }) => quota?.policy ?? "", "number extra"],
      ["Hit ratio", ratio, "number"],
      ["Evicted", (row) => count(row.evicted), "number extra"],
      ["Evicted in use", (row) => count(row.evicted_in_use), "number extra"],
      ["Expired", (row) => count(row.expired), "number extra"],
    ], "All are empty."),
  );
}

function showAges({ ages }) {
  show("ages", ages, () => table(ages, [["What", (row) => row.what, "name"], ["State", (row) => h("span", {}, ...withCode(row.state)), "name"]], ""));
}

function showIndexes({ indexes }) {
  $("search").hidden = indexes.length === 0;
  show("indexes", indexes, () =>
    table(indexes, [
      ["Index", (row) => h("code", {}, row.name)],
      ["Documents", (row) => count(row.documents), "number"],
      ["Size", (row) => bytes(row.bytes), "number"],
      ["Segments", (row) => count(row.segments), "number extra"],
      ["Backlog", (row) => count(row.backlog), "number extra"],
      ["State", (row) => (row.is_filling ? "filling" : "built"), "number"],
    ], ""),
  );
}

const key = ({ db, name }) => h("code", {}, db === 0 ? name : `${name} (db${db})`);

/// A range in a strip of the key space. A gap parts it from the next one, unless it is narrow.
function piece({ left, width }, style, title, label = null) {
  const element = h("i", { class: style, title }, label);
  element.style.left = `${left}%`;
  element.style.width = `max(${width}% - 2px, ${0.8 * width}%)`;
  return element;
}

/// The strips of the key space, each as three cells: name, pieces, figure.
function strips(ranges, { nodes, notable }) {
  // Empty ranges stay visible.
  const least = 1 + ranges.reduce((sum, range) => sum + range.bytes, 0) / ranges.length / 8;
  const total = ranges.reduce((sum, range) => sum + Math.max(least, range.bytes), 0);
  const hottest = Math.max(...ranges.map((range) => range.commands_per_second));
  const moves = new Map(notable.map((move) => [move.range, move]));
  const heat = h("div", { class: "strip tall" });
  const rows = new Map(nodes.map((node) => [node.node, { ...node, strip: h("div", { class: "strip" }) }]));
  let left = 0;
  for (const { range, start, bytes: size, commands_per_second, leader, nodes: members } of ranges) {
    const box = { left, width: (100 * Math.max(least, size)) / total };
    left += box.width;
    const title = `Range ${range}${start ? ` from ${start.name}` : ""}: ${bytes(size)}, ${count(commands_per_second)} commands/s`;
    heat.append(piece(box, "heat", title, box.width > 4 ? start?.name : null));
    heat.lastChild.style.setProperty("--heat", Math.sqrt(commands_per_second / Math.max(HOT, hottest)));
    const { from = [], to = [] } = moves.get(range) ?? {};
    const part = ({ node, repair_in_ms }) => {
      if (repair_in_ms !== null) return "down";
      if (to.includes(node)) return "arrives";
      if (from.includes(node)) return "leaves";
      return node === leader ? "leader" : "copy";
    };
    for (const row of new Set([...members, ...to].map((node) => rows.get(node)))) row?.strip.append(piece(box, part(row), title));
  }
  const cells = ({ node, place, strip, bytes: size, share_bytes }) => [
    h("span", {}, h("strong", {}, short(node)), " ", h("span", { class: "soft extra" }, place.join(" "))),
    strip,
    h("span", { class: "number" }, bytes(size), h("span", { class: "soft extra" }, share_bytes ? ` · ${count((100 * size) / share_bytes)} % of its share` : "")),
  ];
  return [h("span", { class: "soft" }, "Heat"), heat, h("span", { class: "number soft" }, `up to ${count(hottest)}/s`), ...[...rows.values()].flatMap(cells)];
}

const REASONS = {
  copies: "the number of copies changes",
  repair: "a node is dead",
  drain: "a node is being removed",
  place: "a copy is in the wrong place",
  balance: "a node holds too much",
  load: "a node serves too much",
  merge: "it merges with its neighbour",
  operator: "an operator has asked",
};
const names = (nodes) => nodes.map(short).join(" ") || null;

function showPlacement({ ranges, placement }) {
  $("placement").hidden = !placement?.ranges;
  if (!placement?.ranges) return;
  const placed = ranges.filter((range) => range.commands_per_second !== null);
  show("keyspace", [placed, placement], () => strips(placed, placement));
  show("notable", placement.notable.slice(0, MOVES_MAX), (rows) =>
    table(rows, [
      ["Range", (row) => String(row.range)],
      ["Moves because", (row) => REASONS[row.reason] ?? row.reason],
      ["From", (row) => names(row.from)],
      ["To", (row) => names(row.to)],
      ["Size", (row) => bytes(row.bytes), "number extra"],
      ["Live copies", (row) => `${row.live_copies} of ${placement.copies}${row.has_leader ? "" : ", no leader"}`, "number"],
    ], "Every range has its copies, and none moves."),
  );
}

function showLists({ busy_keys }) {
  show("busy", busy_keys, () => table(busy_keys, [["Key", key, "name"], ["Commands/s", (row) => count(row.figure), "number"]], "None yet."));
}

function showRanges({ ranges, transactions }) {
  const holds = ({ is_system, is_library, start }) => {
    if (start) return ["from ", key(start)];
    return [is_system ? "the cluster's records" : is_library ? "scripts, users and settings" : "clients' data"];
  };
  show("ranges", ranges, () =>
    table(ranges, [
      ["Range", (row) => h("span", {}, `${row.range} · `, ...holds(row)), "name"],
      ["State", (row) => row.state, "number"],
      ["Keys", (row) => (row.keys === null ? null : count(row.keys)), "number"],
      ["Size", (row) => (row.bytes === null ? null : bytes(row.bytes)), "number extra"],
      ["Commands/s", (row) => (row.commands_per_second === null ? null : count(row.commands_per_second)), "number extra"],
      ["Leader", (row) => (row.leader === null ? "none" : short(row.leader)), "number"],
      ["Replicas", (row) => (row.commands_per_second === null ? count(row.replicas) : names(row.nodes)), "number extra"],
      ["Entries behind", (row) => count(row.behind), "number extra"],
    ], "None yet."),
  );
  const kinds = [
    ["Wrote", "commits"],
    ["Only read", "reads"],
    ["Met a conflict", "conflicts"],
    ["Taken over after a failure", "recoveries"],
    ["Open now", "open"],
    ["Waiting for keys now", "waiting"],
  ];
  show("transactions", transactions, () =>
    table(transactions ? kinds : [], [
      ["Transactions", ([name]) => name],
      ["Number", ([, figure]) => count(transactions[figure]), "number"],
    ], "None: all keys are in one range."),
  );
}

let points = [];
let lacksPoints = false;
const rate = chart($("rate"), { lines: [["reads", "reads"], ["writes", "writes"]], format: count });
const latency = chart($("latency"), {
  lines: [["reads", "reads"], ["writes", "writes"]],
  format: (us) => duration(us).join(" "),
  isLogarithmic: true,
});

/// Joins new points with the known ones. The last ones may come again, with the commands of a node that was late.
function take(news) {
  if (news.length === 0) return;
  const kept = points.filter(([second]) => second < news[0][0] && second > news.at(-1)[0] - HOUR);
  points = [...kept, ...news];
  rate(points.map(([second, reads, writes]) => [second, reads, writes]));
  latency(points.map(([second, , , reads, writes]) => [second, reads, writes]));
}

function showState(state) {
  $("login").hidden = true;
  $("page").hidden = false;
  $("lost").hidden = true;
  $("page").classList.remove("stale");
  take(state.points);
  // A node that has restarted gets the earlier points from its peers a moment later.
  lacksPoints = points.length > 0 && state.first_point_s < points[0][0] - 10;
  showVerdict(state);
  showFigures(state, points.at(-1));
  showNodes(state);
  showEvents(state);
  showSlow(state);
  showDatabases(state);
  showAges(state);
  showIndexes(state);
  showPlacement(state);
  showLists(state);
  showLargest(state);
  showRanges(state);
  $("about").textContent = `as node ${short(state.here)} sees it at ${clock(new Date())}`;
  $("logout").hidden = !state.has_session;
  $("user").textContent = `You are ${state.user}. Cluster ${state.cluster}.`;
}

/// The node that serves this page does not answer. What it said last stays, but pale.
function showLoss() {
  if (!$("login").hidden || !$("lost").hidden) return;
  const since = `✕ The node that serves this page has not answered since ${clock(new Date())}.`;
  const last = "Below is what it said last. Open the page of another node.";
  $("lost").textContent = $("page").hidden ? "✕ This node is starting, or does not answer. The page tries again." : `${since} ${last}`;
  $("lost").hidden = false;
  $("page").classList.add("stale");
  document.title = "✕ No answer · DSTORE";
}

function showLogin(reason) {
  $("page").hidden = true;
  $("lost").hidden = true;
  $("login").hidden = false;
  $("refusal").textContent = reason;
  document.title = "DSTORE";
}

const post = (path, body) =>
  fetch(path, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });

let nextLook;

async function look() {
  const begun = performance.now();
  try {
    const after = points.length < 3 || lacksPoints ? 0 : points.at(-3)[0];
    const answer = await fetch(`/console/state?after=${after}&${slowQuery()}&${eventsQuery()}`, { signal: AbortSignal.timeout(1500) });
    if (answer.status === 401) return showLogin((await answer.json()).error);
    if (!answer.ok) throw new Error(await answer.text());
    showState(await answer.json());
  } catch (error) {
    console.warn(error);
    showLoss();
  }
  clearTimeout(nextLook);
  nextLook = setTimeout(look, Math.max(100, 1000 - (performance.now() - begun)));
}

$("login").addEventListener("submit", async (event) => {
  event.preventDefault();
  const form = event.target;
  const button = form.querySelector("button");
  button.disabled = true;
  try {
    const answer = await post("/console/login", Object.fromEntries(new FormData(form)));
    if (!answer.ok) return showLogin((await answer.json()).error);
    form.reset();
    look();
  } catch {
    showLogin("The node does not answer.");
  } finally {
    button.disabled = false;
  }
});

$("logout").addEventListener("click", async () => {
  await post("/console/logout", {});
  location.reload();
});

onSlowChoice(look);
onEventsChoice(look);

look();
