// The slow requests of the last hour: how many there were in each minute, what they waited for, and a few of them at a time.

import { $, clock, count, diskTime, duration, h, plural, short, show, syncTime, table } from "/elements.js";

/// For each cause: its colour, its name, and the words before its node.
const CAUSES = {
  connection: ["connection", "earlier requests of the connection"],
  lock: ["locks", "locks", "at"],
  sync: ["disk", "disk syncs", "of"],
  read: ["disk", "disk reads", "of"],
  flush: ["disk", "disk backlog", "of"],
  peer: ["nodes", "answers", "from", "other nodes"],
  leader: ["nodes", "a leader"],
  work: ["rest", "work", "at"],
};
/// Smaller parts of a time are named together.
const NAMED_SHARE_MIN = 0.05;
/// The usual speed of a disk does not explain a wait of so many of its syncs.
const UNEXPLAINED_SYNCS_MIN = 10;
/// A shorter wait for a processor explains no slow request.
const NOTABLE_RUN_DELAY_US = 1000;

const choice = { slow: "newest", minute: "", skip: 0 };
let summary = null;
let refresh = () => {};

/// What the node must know of the user's choice.
export const slowQuery = () => new URLSearchParams(choice);

/// Sets the function that asks the node again after a choice.
export function onSlowChoice(look) {
  refresh = look;
}

function choose(change) {
  Object.assign(choice, { skip: 0 }, change);
  refresh();
}

const time = (us) => duration(us).join("\u00a0");
const minuteName = (second) => clock(new Date(1000 * second)).slice(0, 5);
const sum = (waits) => waits.reduce((total, wait) => total + wait.us, 0);

function causeName({ cause, node }) {
  const [, name, before, alone = name] = CAUSES[cause];
  return node === null || before === undefined ? alone : `${name} ${before} node\u00a0${short(node)}`;
}

/// A bar that is divided as the time is, and its parts in words.
function parts(waits, format) {
  const total = sum(waits);
  const pieces = waits.map((wait) => {
    const piece = h("i", { class: `for-${CAUSES[wait.cause][0]}`, title: `${format(wait.us)} ${causeName(wait)}` });
    piece.style.width = `${(100 * wait.us) / total}%`;
    return piece;
  });
  const named = waits.filter((wait, place) => place === 0 || wait.us >= NAMED_SHARE_MIN * total);
  const words = named.map((wait) => h("span", {}, h("i", { class: `for-${CAUSES[wait.cause][0]}` }), h("b", {}, format(wait.us)), ` ${causeName(wait)}`));
  const others = total - sum(named);
  if (others >= total / 100) words.push(h("span", {}, `${format(others)} other`));
  return h("div", { class: "waits" }, h("div", { class: "pieces" }, ...pieces), h("div", { class: "words" }, ...words));
}

/// The buttons stay in place, so that a click or the focus outlasts an update.
function showMinutes({ minutes, first_minute_s }) {
  const strip = $("slow-minutes");
  if (strip.children.length === 0) strip.append(...minutes.map(() => h("button", {}, h("i"))));
  const most = Math.max(1, ...minutes);
  minutes.forEach((requests, place) => {
    const button = strip.children[place];
    button.value = first_minute_s + 60 * place;
    button.title = `${minuteName(button.value)}: ${plural(requests, "slow request")}`;
    button.disabled = requests === 0;
    button.setAttribute("aria-pressed", button.value === choice.minute);
    button.firstChild.style.height = requests === 0 ? 0 : `${10 + 90 * Math.sqrt(requests / most)}%`;
  });
}

/// A wait for a sync includes the time until the node notices its end. Says so if the largest part blames a disk that is fast.
function doubtAboutDisk({ count: requests, waits: [longest] }, nodes) {
  const node = nodes.find(({ node }) => longest?.cause === "sync" && longest.node === node);
  if (!Number.isFinite(node?.sync_us) || node.is_disk_slow) return "";
  const fast = `The disk of node ${short(node.node)} is fast now: a sync usually takes ${syncTime(node)}.`;
  const isStarved = node.is_starved || node.sync_run_delay_us >= Math.max(NOTABLE_RUN_DELAY_US, diskTime(node));
  if (isStarved) return `${fast} But each sync also waits ${time(node.sync_run_delay_us)} for a processor.`;
  if (longest.us / requests < UNEXPLAINED_SYNCS_MIN * diskTime(node)) return "";
  return `${fast} Either the node lacked processor time and noticed late that its syncs had ended, or the disk was slow only at times.`;
}

export function showSlow({ slow, slow_summary, nodes }) {
  summary = slow_summary;
  const { count: all, kept, skipped, waits } = summary;
  const when = choice.minute === "" ? "in the last hour" : `at ${minuteName(choice.minute)}`;
  const percent = (us) => `${Math.round((100 * us) / sum(waits))}\u00a0%`;
  showMinutes(summary);
  show("slow-summary", [all, when, waits], () => [
    h("p", {}, `${plural(all, "slow request")} ${when}.`, waits.length > 0 ? " The time went to:" : null),
    ...(waits.length > 0 ? [parts(waits, percent)] : []),
  ]);
  show("slow-doubt", doubtAboutDisk(summary, nodes), (text) => [text]);
  show("slow", slow, () =>
    table(slow, [
      ["Request", (row) => h("span", {}, row.command, " ", row.key === null ? null : h("code", {}, row.key)), "name"],
      ["Took", (row) => time(row.took_us), "number"],
      ["Waited for", (row) => (row.waits.length > 0 ? parts(row.waits, time) : null), "explained"],
      ["At", (row) => clock(new Date(1000 * row.at_s)), "number"],
      ["Client", (row) => `${row.client} at ${short(row.node)}`, "number extra"],
    ], "None."),
  );
  const leftOut = all > kept ? `; ${count(all - kept)} more were only counted` : "";
  $("slow-place").textContent = `${count(skipped + 1)} to ${count(skipped + slow.length)} of ${count(kept)}${leftOut}`;
  $("slow-list").hidden = kept === 0;
  $("slow-hour").hidden = choice.minute === "";
  $("slow-previous").disabled = skipped === 0;
  $("slow-next").disabled = skipped + slow.length >= kept;
  for (const order of ["newest", "slowest"]) $(`slow-${order}`).setAttribute("aria-pressed", choice.slow === order);
}

$("slow-minutes").addEventListener("click", ({ target }) => {
  const minute = target.closest("button")?.value ?? "";
  choose({ minute: minute === choice.minute ? "" : minute });
});
$("slow-hour").addEventListener("click", () => choose({ minute: "" }));
$("slow-newest").addEventListener("click", () => choose({ slow: "newest" }));
$("slow-slowest").addEventListener("click", () => choose({ slow: "slowest" }));
$("slow-previous").addEventListener("click", () => choose({ skip: Math.max(0, summary.skipped - summary.rows_max) }));
$("slow-next").addEventListener("click", () => choose({ skip: summary.skipped + summary.rows_max }));
