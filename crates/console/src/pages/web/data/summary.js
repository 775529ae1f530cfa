// The figures of a prefix, and the keys that match a pattern.

import { list } from "/data/ask.js";
import { atLeast, badge, count, facts, h, heading, link, name, pager, period, plural, raw, rowsOf, size, soft, update } from "/data/format.js";

function figures({ keys, bytes, is_counted, age_s }) {
  return facts([
    ["Keys", atLeast(count(keys), is_counted)],
    ["Size", atLeast(size(bytes), is_counted)],
    ["Counted", is_counted ? new Date(Date.now() - 1000 * age_s).toLocaleTimeString("en-GB") : h("span", { class: "counting" }, `for ${period(age_s)}`)],
  ]);
}

function typeShares([types, isCounted]) {
  const sorted = Object.entries(types).sort(([, a], [, b]) => b.bytes - a.bytes);
  const parts = sorted.map(([type, { bytes }]) => {
    const part = h("i", { "data-type": type });
    part.style.flexGrow = bytes;
    return part;
  });
  const legend = sorted.map(([type, { keys, bytes }]) => h("span", { title: plural(keys, "key") }, badge(type), " ", soft(atLeast(size(bytes), isCounted))));
  return [h("div", { class: "types" }, parts), h("div", { class: "tools" }, legend)];
}

function keyTable(view, rows, nothing) {
  return h("table", {}, rowsOf(rows, [
    ["Key", (row) => link(view, { key: row.name }, name(row.name))],
    ["Type", (row) => badge(row.type), "narrow"],
    ["Size", (row) => size(row.bytes), "number"],
  ], nothing));
}

function prefixTable(view, rows, isCounted) {
  return h("table", {}, rowsOf(rows, [
    ["Prefix", (row) => link(view, { prefix: row.name }, name(row.name))],
    ["Keys", (row) => atLeast(count(row.keys), isCounted), "number"],
    ["Size", (row) => atLeast(size(row.bytes), isCounted), "number"],
  ]));
}

export function showPrefix(view, signal, show) {
  const { db, separator, prefix = "" } = view;
  const [sums, types, prefixes, keys] = [h("div"), h("div"), h("section"), h("section")];
  show(heading(view, prefix.slice(0, -1), prefix ? raw(prefix) : "All keys"), sums, types, h("div", { class: "halves" }, prefixes, keys));
  return list({ db, separator, prefix }, signal, (listed) => {
    const { is_counted, large_keys, large_prefixes } = listed;
    const title = (text) => h("h2", {}, text, !is_counted && " so far");
    sums.replaceChildren(figures(listed));
    update(types, [listed.types, is_counted], typeShares);
    prefixes.hidden = large_prefixes.length === 0;
    update(prefixes, [large_prefixes, is_counted], () => [title("Largest prefixes"), prefixTable(view, large_prefixes, is_counted)]);
    update(keys, [large_keys, is_counted], () => [title("Largest keys"), keyTable(view, large_keys, "None.")]);
  });
}

export function showMatches(view, signal, show) {
  const { db, separator, query, from } = view;
  const pattern = /[*?[]/.test(query) ? query : `*${query.replace(/\\x5c|\\(?!x[0-9a-f]{2})/gi, "\\x5c\\x5c")}*`;
  const [sums, pages, keys] = [h("div"), h("div"), h("div")];
  show(heading(view, "", "Keys that match ", raw(pattern)), !from && sums, pages, keys);
  return list({ db, separator, pattern, from }, signal, (listed) => {
    const nothing = listed.is_counted ? "No key matches." : "Searching…";
    sums.replaceChildren(figures(listed));
    update(pages, listed.next, (next) => pager(view, next, "In the order of their names"));
    update(keys, listed.rows.length ? listed.rows : nothing, () => keyTable(view, listed.rows, nothing));
  });
}
