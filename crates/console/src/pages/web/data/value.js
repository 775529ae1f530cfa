// A key with a page of its value, and the documents that a search has found.

import { ask } from "/data/ask.js";
import { address, badge, bytesOf, count, date, facts, h, heading, link, name, pager, period, pieces, plural, problem, raw, rowsOf, size, soft, typeLabels } from "/data/format.js";
import { sampleTime, sampleValue, seriesChart, seriesFacts } from "/data/series.js";

const unknown = ({ error }) => h("span", { class: "soft", title: error }, "unknown");
const remaining = (ms) => `in ${period(Math.max(0, ms - Date.now()) / 1000)}`;

/// A cell of any kind. A text may be cut, and `more` leads to all of it.
function text(cell, more) {
  if (cell === null) return null;
  if (typeof cell === "number") return count(cell);
  if (cell.error) return unknown(cell);
  if (cell.items) return cell.items.flatMap((item) => text(item));
  return [h("div", { class: "clip" }, raw(cell.text, true)), cell.is_cut && h("p", { class: "note" }, `Cut: it has ${size(cell.len)}. `, more)];
}

function fields(cell) {
  if (!cell?.items) return null;
  const list = h("dl", { class: "fields" }, cell.items.map((item, place) => h(place % 2 ? "dd" : "dt", {}, text(item))));
  return [list, cell.len > cell.items.length && soft(`and ${plural((cell.len - cell.items.length) / 2, "more field")}`)];
}

function vector(cell) {
  if (!cell?.items) return text(cell);
  const components = cell.items.map((item) => Number(Number(item.text).toPrecision(3))).join(", ");
  return [raw(components), cell.len > cell.items.length && soft(` … ${count(cell.len)} in all`)];
}

function entryId({ text }) {
  const ms = parseInt(text, 10);
  // Small ids are counters of the application, and no times.
  return [h("code", {}, text), ms > 1e11 && h("div", {}, h("small", {}, date(ms)))];
}

/// The address of one of a stream's lists. Without `list`, it is that of the entries.
const listAddress = ({ db, separator, key }, target) => address({ db, separator, key, ...target });

/// The name of a group or a consumer, as a link. A name that was cut would lead nowhere.
function named(cell, view, target) {
  return cell.is_cut ? text(cell) : h("a", { href: listAddress(view, target) }, name(cell.text));
}

const ago = (ms, otherwise) => (ms < 0 ? soft(otherwise) : `${ms < 1000 ? "< 1 s" : period(ms / 1000)} ago`);

/// The number of pending entries of the group or the consumer in a row, as a link to them.
function pendingCount(cell, view, [owner]) {
  if (cell === 0 || owner.is_cut) return count(cell);
  const target = view.list === "groups" ? { group: owner.text } : { group: view.group, consumer: owner.text };
  return h("a", { href: listAddress(view, { list: "pending", ...target }) }, count(cell));
}

/// A released entry has no consumer.
function consumerName(cell, view, row) {
  if (view.list === "pending" && row[2] < 0) return soft("none");
  return named(cell, view, { list: "pending", group: view.group, consumer: cell.text });
}

/// The index of an array's element comes as text, because it may have 64 bits.
const position = (cell) => count(cell.text ? BigInt(cell.text) : cell);

/// How the cells of a column are shown, and their class. Other columns are plain text.
const COLUMNS = {
  Index: [position, "narrow"],
  Rank: [count, "narrow"],
  ID: [entryId, "narrow"],
  Time: [sampleTime],
  Sample: [sampleValue, "number"],
  Score: [(cell) => cell.text, "score"],
  Expires: [(cell) => (cell?.error ? unknown(cell) : cell > 0 && h("span", { title: date(cell) ?? "" }, remaining(cell))), "number soft deadline"],
  Fields: [fields],
  Vector: [vector],
  Group: [(cell, view) => named(cell, view, { list: "consumers", group: cell.text })],
  Consumer: [consumerName],
  Consumers: [count, "number labelled"],
  Pending: [pendingCount, "number labelled"],
  Lag: [(cell) => (cell === null ? soft("unknown") : count(cell)), "number labelled"],
  "Last delivered": [entryId, "number labelled"],
  "Last seen": [(cell) => ago(cell), "number labelled"],
  "Last served": [(cell) => ago(cell, "never"), "number labelled"],
  Entry: [(cell, view) => h("a", { href: listAddress(view, { from: cell.text }) }, h("code", {}, cell.text)), "narrow"],
  Delivered: [(cell) => ago(cell, "released"), "number labelled"],
  Deliveries: [count, "number labelled"],
  Key: [(cell, view) => link(view, { db: 0, [cell.is_cut ? "prefix" : "key"]: cell.text }, name(cell.text))],
  Value: [(cell, view, [first]) => text(cell, !first.is_cut && link(view, { key: view.key, part: first.text ?? first }, "Show all"))],
};

function table(view, { columns, rows }, nothing) {
  const all = columns.map((heading, place) => {
    const [render = (cell) => text(cell), style] = COLUMNS[heading] ?? [];
    return [heading, (row) => render(row[place], view, row), style];
  });
  const used = all.filter(([heading], place) => heading !== "Expires" || rows.some((row) => row[place] !== -1));
  const isWide = ["Field", "Fields", "Vector", "Payload", "Group", "Consumer"].some((heading) => columns.includes(heading));
  return h("table", { class: isWide ? "stacked" : "" }, rowsOf(rows, used, nothing));
}

function hexDump(bytes, start) {
  const hex = (number, digits) => number.toString(16).padStart(digits, "0");
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = bytes.slice(at, at + 16);
    const letters = line.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(soft(hex(start + at, 8)), `  ${line.map((byte) => hex(byte, 2)).join(" ").padEnd(47)}  `, soft(letters), "\n");
  }
  return h("code", {}, lines);
}

/// Colours indented JSON line by line, since a page may begin anywhere. It is never parsed, which would round large numbers.
function json(text) {
  const lines = text.split("\\x0a").map((line, place) => {
    const [, member = "", rest] = line.match(/^( *"(?:[^"\\]|\\.)*": )?(.*)$/s);
    const style = /^ *(-?\d[\d.eE+-]*|true|false|null),?$/.test(rest) ? "json-literal" : "";
    return [place > 0 && "\n", h("span", { class: "json-name" }, pieces(member)), h("span", { class: style }, pieces(rest))];
  });
  return h("code", { class: "raw" }, lines);
}

function textPage(view, { type, text, start, end, next }) {
  const pages = pager(view, next, start > 0 || next ? `Bytes ${count(start)} to ${count(end)}` : plural(end, "byte"));
  if (type === "ReJSON-RL") return [(start > 0 || next) && pages, h("pre", {}, json(text))];
  const isHex = view.as === "hex";
  const other = address({ ...view, as: isHex ? undefined : "hex" });
  pages.firstChild.after(h("a", { class: "button", rel: "alternate", href: other }, isHex ? "Text" : "Hex"));
  return [pages, h("pre", {}, isHex ? hexDump(bytesOf(text), start) : raw(text, true))];
}

function partForm({ db, separator, key, part }, hint) {
  const input = h("input", { placeholder: hint, "aria-label": hint, value: part ?? "", autocapitalize: "none", spellcheck: false });
  const whole = part !== undefined && h("a", { class: "button", href: address({ db, separator, key }) }, "Whole key");
  const form = h("form", { class: "tools" }, input, h("button", {}, "Show"), whole);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    location.assign(address({ db, separator, key, part: input.value || undefined }));
  });
  return form;
}

function keyFacts({ type, bytes, len, deadline, range, leader }) {
  const expiry = deadline.error ? [unknown(deadline)] : deadline < 0 ? ["never"] : [remaining(deadline), date(deadline)];
  return facts([
    [typeLabels[type]?.length ?? "Bytes", len === null ? soft("unknown") : count(len)],
    ["Size", bytes === null ? soft("unknown") : size(bytes)],
    ["Expires", ...expiry],
    ["Range", String(range), leader ? `led by node ${leader.slice(0, 4)}` : "no leader"],
  ]);
}

/// Links to a stream's entries and groups, and to the lists of the chosen group.
function streamLists(view) {
  const { list, group, consumer } = view;
  const isCurrent = (target) => target.list === list || (target.list === "groups" && group !== undefined);
  const tab = (title, target) => h("a", { href: listAddress(view, target), ...(isCurrent(target) && { "aria-current": "page" }) }, title);
  const tabs = (label, ...links) => h("nav", { class: "pages", "aria-label": label }, links);
  const stream = tabs("Stream", tab("Entries", {}), tab("Groups", { list: "groups" }));
  if (group === undefined) return [stream];
  const title = h("h2", {}, "Group ", name(group), consumer !== undefined && [", consumer ", name(consumer)]);
  return [stream, title, tabs("Group", tab("Consumers", { list: "consumers", group }), tab("Pending entries", { list: "pending", group }))];
}

/// The order of the rows in each of a stream's lists.
const LIST_ORDERS = { groups: "by name", consumers: "by name", pending: "oldest first" };

function content(view, value) {
  if (value.refusal) return [problem(value.refusal)];
  if (!value.rows) return textPage(view, value);
  if (value.type === "stream" && view.list) {
    return [pager(view, value.next, `${count(value.rows.length)} on this page, ${LIST_ORDERS[view.list]}`), table(view, value, "None.")];
  }
  const order = typeLabels[value.type]?.order;
  const remark = `${count(value.rows.length)}${value.len === null ? "" : ` of ${count(value.len)}`}${order ? `, ${order}` : ""}`;
  return [...(value.points ? [...seriesFacts(value), ...seriesChart(value)] : []), pager(view, value.next, remark), table(view, value, "Nothing on this page.")];
}

export async function showKey(view, signal, show) {
  const { db, key, from, part, list, group, consumer } = view;
  try {
    const value = await ask("value", { db, key, from, part, list, group, consumer }, signal);
    const hint = typeLabels[value.type]?.part;
    const lists = value.type === "stream" ? streamLists(view) : [];
    show(heading(view, key, raw(key), " ", badge(value.type)), keyFacts(value), hint && partForm(view, hint), ...lists, ...content(view, value));
  } catch (error) {
    show(heading(view, key, raw(key)), problem(error.message));
  }
}

export async function showDocuments(view, signal, show) {
  const { db, index, query = "*", from } = view;
  const title = heading(view, "", raw(query), " in ", raw(index));
  try {
    const found = await ask("search", { db, index, query, from }, signal);
    show(title, pager(view, found.next, `${count(found.rows.length)} of ${plural(found.total, "document")}`), table(view, found, "No document matches."));
  } catch (error) {
    show(title, problem(error.message));
  }
}
