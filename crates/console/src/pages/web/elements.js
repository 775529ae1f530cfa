// Elements, tables and figures, for all parts of the page. Strings only ever become text.

export const $ = (id) => document.getElementById(id);

/// Makes an element. `attributes` may be left out.
export function h(name, attributes = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children.filter((child) => child !== null));
  return element;
}

const number = new Intl.NumberFormat("en");
export const count = (value) => (value > 0 && value < 10 ? number.format(Math.round(value * 10) / 10) : number.format(Math.round(value)));
export const plural = (value, word) => `${count(value)} ${word}${value === 1 ? "" : "s"}`;

/// A value with the largest unit in which it is at least 1, as [digits, unit].
function scaled(value, units) {
  const [size, unit] = units.find(([size]) => value >= size) ?? units.at(-1);
  const digits = value / size;
  return [digits >= 10 || size === 1 ? number.format(Math.round(digits)) : String(Math.round(digits * 10) / 10), unit];
}
export const duration = (us) => scaled(us, [[1e6, "s"], [1e3, "ms"], [1, "µs"]]);
/// The disk's part of a node's usual sync.
export const diskTime = ({ sync_us, sync_run_delay_us }) => Math.max(0, sync_us - sync_run_delay_us);
export const syncTime = (node) => (diskTime(node) === 0 ? "< 1 µs" : duration(diskTime(node)).join(" "));
export const bytes = (value) => scaled(value, [[1e12, "TB"], [1e9, "GB"], [1e6, "MB"], [1e3, "KB"], [1, "B"]]).join(" ");
export const age = (s) => scaled(s, [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]]).join(" ");
export const clock = (date) => date.toLocaleTimeString("en-GB");

const shown = new Map();
/// Fills an element if its content has changed. So the page stays calm, and selected text stays selected.
export function show(id, data, render) {
  const text = JSON.stringify(data);
  if (shown.get(id) !== text) {
    shown.set(id, text);
    $(id).replaceChildren(...render(data));
  }
}

/// A table's rows. Columns are [heading, cell of a row, class]; a cell is text or an element.
export function table(rows, columns, nothing) {
  if (rows.length === 0) return [h("tbody", {}, h("tr", {}, h("td", { class: "empty" }, nothing)))];
  const head = columns.map(([heading, , style = ""]) => h("th", { scope: "col", class: style }, heading));
  const cell = (row, [heading, content, style = ""], place) =>
    h("td", { class: style, ...(place > 0 && { "data-label": heading }) }, content(row) ?? "–");
  const body = rows.map((row) => h("tr", {}, ...columns.map((column, place) => cell(row, column, place))));
  return [h("thead", {}, h("tr", {}, ...head)), h("tbody", {}, ...body)];
}

export const short = (node) => node.slice(0, 4);
