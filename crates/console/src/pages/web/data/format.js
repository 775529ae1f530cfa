// Makes elements of keys, values and figures. Text from the cluster only ever becomes text: nothing here makes HTML of strings.

/// A name in a list is cut after so many characters.
const NAME_MAX = 200;
/// Levels in the path above a heading.
const CRUMBS_MAX = 12;

export const $ = (id) => document.getElementById(id);

/// Makes an element. Children may be arrays; those that are null, undefined or false are left out.
export function h(name, attributes = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  for (const child of children.flat(2)) if ((child ?? false) !== false) element.append(child);
  return element;
}

const shown = new WeakMap();
/// Fills an element if its data has changed. So focus and selected text stay where they are.
export function update(element, data, render) {
  const text = JSON.stringify(data);
  if (shown.get(element) === text) return;
  shown.set(element, text);
  element.replaceChildren(...[render(data)].flat().filter(Boolean));
}

export const count = new Intl.NumberFormat("en").format;
export const plural = (value, word) => `${count(value)} ${word}${value === 1 ? "" : "s"}`;

function scaled(value, units) {
  const [size, unit] = units.find(([size]) => value >= size) ?? units.at(-1);
  const digits = value / size;
  return `${count(digits >= 10 || size === 1 ? Math.round(digits) : Math.round(digits * 10) / 10)} ${unit}`;
}
export const size = (bytes) => scaled(bytes, [[1e12, "TB"], [1e9, "GB"], [1e6, "MB"], [1e3, "KB"], [1, "B"]]);
export const period = (s) => scaled(s, [[31557600, "years"], [86400, "d"], [3600, "h"], [60, "min"], [1, "s"]]);

/// A time in UTC; null if it is beyond the calendar.
export const date = (ms) => new Date(ms).toJSON()?.replace("T", " ").replace(/\.\d+Z/, " UTC") ?? null;

/// Marks a figure that is still growing.
export const atLeast = (figure, isFinal) => (isFinal ? figure : `≥ ${figure}`);

export const soft = (...children) => h("span", { class: "soft" }, ...children);
export const problem = (text) => h("p", { class: "problem", role: "alert" }, text);

/// The pieces of a text in which the node has escaped bytes as \xNN. An escape looks different from the same four characters.
export function pieces(text, hasLines) {
  const lines = hasLines ? text.replaceAll("\\x0a", "\n").replaceAll("\\x09", "\t") : text;
  const parts = lines.split(/((?:\\x(?!5c)[0-9a-f]{2})+)/);
  return parts.map((part, place) => (place % 2 ? h("span", { class: "escape" }, part) : part.replaceAll("\\x5c", "\\")));
}

/// The bytes of such a text.
export function bytesOf(text) {
  const encoder = new TextEncoder();
  return text.split(/\\x([0-9a-f]{2})/).flatMap((part, place) => (place % 2 ? parseInt(part, 16) : [...encoder.encode(part)]));
}

export const raw = (text, hasLines = false) => (text === "" ? h("i", { class: "soft" }, "empty") : h("code", { class: "raw" }, pieces(text, hasLines)));
export const name = (text) => raw(text.length > NAME_MAX ? `${text.slice(0, NAME_MAX)}…` : text);

/// The labels of each type, by the name that TYPE answers. The node sends them before any view is shown.
export const typeLabels = {};
export const badge = (type) => h("span", { class: "type", "data-type": type }, typeLabels[type]?.name ?? type);

/// The address of a view. It is in the fragment, which browsers do not send, so names of keys reach no proxy's log.
export const address = (view) => `/data#${new URLSearchParams(Object.entries(view).filter(([, value]) => value !== undefined))}`;

/// A link to a key or prefix in the same database and tree as a view.
export const link = ({ db, separator }, target, ...children) => h("a", { href: address({ db, separator, ...target }) }, ...children);

/// A heading, below links to the prefixes of a name.
export function heading(view, below, ...title) {
  const separator = view.separator ?? ":";
  const levels = below.split(separator).slice(0, -1).slice(0, CRUMBS_MAX).map((level) => level + separator);
  const crumbs = levels.map((level, place) => [" › ", link(view, { prefix: levels.slice(0, place + 1).join("") }, name(level))]);
  return h("div", {}, h("nav", { class: "crumbs", "aria-label": "Prefixes" }, link(view, {}, `Database ${view.db}`), crumbs), h("h1", {}, ...title));
}

/// Large figures, each as [name, figure, remark].
export const facts = (all) =>
  h("dl", { class: "facts" }, all.map(([name, figure, remark]) => h("div", {}, h("dt", {}, name), h("dd", {}, figure, remark && h("small", {}, remark)))));

/// The content of a table. Columns are [heading, cell of a row, class].
export function rowsOf(rows, columns, nothing) {
  if (rows.length === 0) return [h("tbody", {}, h("tr", {}, h("td", { class: "empty" }, nothing)))];
  const head = columns.map(([heading, , style = ""]) => h("th", { scope: "col", class: style }, heading));
  const body = rows.map((row) => h("tr", {}, columns.map(([heading, cell, style = ""]) => h("td", { class: style, "data-label": heading }, cell(row)))));
  return [h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)];
}

/// For each page that was offered, where the page before it begins. Cursors only lead forward.
const before = new Map();

/// Links to the other pages of a view.
export function pager({ from, ...view }, next, remark) {
  const at = (from) => address({ ...view, from });
  const button = (from, rel, text) => h("a", { class: "button", rel, href: at(from) }, text);
  if (next) before.set(at(next), from);
  const previous = before.has(at(from)) && button(before.get(at(from)), "prev", "Previous");
  return h("div", { class: "tools pager" }, soft(remark), from && button(undefined, "first", "First"), previous, next && button(next, "next", "Next"));
}
