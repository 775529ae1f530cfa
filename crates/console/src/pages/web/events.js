// The cluster's events, newest first and a few rows at a time. A row that sums up several events opens to list them.

import { $, clock, count, h, show } from "/elements.js";

/**
 * @typedef {{ at_ms: number, text: string }} Detail
 * @typedef {{ first_ms: number, last_ms: number, is_trouble: boolean, text: string, details: Detail[], omitted: number }} Row
 * @typedef {{ rows: Row[], count: number, skipped: number, rows_max: number }} Events
 */

/** @param {string} name */
const part = (name) => /** @type {HTMLElement} */ ($(`events-${name}`));

let skip = 0;
/** @type {Events} */
let shownEvents = { rows: [], count: 0, skipped: 0, rows_max: 0 };
let refresh = () => {};
/// The first times of the rows that are open. They stay open while their events go on.
const opened = new Set();

/// What the node must know of the user's choice.
export const eventsQuery = () => new URLSearchParams({ events_skip: String(skip) });

/// Sets the function that asks the node again after a choice.
/** @param {() => void} look */
export function onEventsChoice(look) {
  refresh = look;
}

/// A time of day, with its date unless that is today.
/** @param {number} ms */
function moment(ms) {
  const date = new Date(ms);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? clock(date) : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })}, ${clock(date)}`;
}

/** @param {Row} event */
function group({ first_ms, text, details, omitted }) {
  const lines = details.map((detail) => h("li", {}, h("time", {}, moment(detail.at_ms)), h("span", {}, detail.text)));
  if (omitted > 0) lines.push(h("li", {}, `and ${count(omitted)} earlier`));
  const element = h("details", {}, h("summary", {}, text), h("ul", {}, ...lines));
  element.open = opened.has(first_ms);
  element.addEventListener("toggle", () => (element.open ? opened.add(first_ms) : opened.delete(first_ms)));
  return element;
}

/** @param {Row} event */
function row(event) {
  const { first_ms, last_ms, is_trouble, text, details } = event;
  const since = last_ms - first_ms >= 2000 ? h("small", {}, `since ${moment(first_ms)}`) : null;
  return h(
    "li",
    { class: is_trouble ? "urgent" : "" },
    h("time", {}, moment(last_ms), since),
    h("span", { class: "mark", "aria-hidden": "true" }, is_trouble ? "!" : ""),
    details.length > 0 ? group(event) : h("span", {}, text),
  );
}

/** @param {{ events: Events }} state */
export function showEvents({ events }) {
  shownEvents = events;
  const { rows, count: all, skipped } = events;
  show("events", [rows, new Date().toDateString()], () => (rows.length > 0 ? rows.map(row) : [h("li", { class: "empty" }, "None yet.")]));
  part("place").textContent = `${count(skipped + 1)} to ${count(skipped + rows.length)} of ${count(all)}`;
  part("pages").hidden = all === rows.length;
  part("newer").toggleAttribute("disabled", skipped === 0);
  part("older").toggleAttribute("disabled", skipped + rows.length >= all);
}

/** @param {number} pages */
function turn(pages) {
  skip = Math.max(0, shownEvents.skipped + pages * shownEvents.rows_max);
  refresh();
}

part("newer").addEventListener("click", () => turn(-1));
part("older").addEventListener("click", () => turn(1));
