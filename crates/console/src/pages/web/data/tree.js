// The tree of prefixes and keys. A level is listed when it is opened, and no longer counted once it is closed.

import { list } from "/data/ask.js";
import { $, address, atLeast, badge, count, h, name, plural, problem, size, update } from "/data/format.js";

/// The view that the page shows.
let view = {};
/// Whether the row of that view has yet to be opened and scrolled to.
let isSeeking = false;
/// For the element of each row: what the node has listed, and how to open and close it.
const entries = new WeakMap();

/// Lists one page of a level into an element.
function showLevel(parent, scope, signal) {
  const [rows, foot] = [h("ul"), h("div", {}, h("p", { class: "note counting" }, "Reading…"))];
  parent.append(rows, foot);
  const known = new Map();
  list(scope, signal, (listed) => {
    const largest = Math.max(1, ...listed.rows.map((row) => row.bytes));
    listed.rows.forEach((row, place) => {
      if (!known.has(row.name)) known.set(row.name, makeRow(row, scope, signal));
      const item = known.get(row.name);
      if (rows.children[place] !== item) rows.insertBefore(item, rows.children[place] ?? null);
      fillRow(item.firstChild, row, largest);
    });
    while (rows.children.length > listed.rows.length) rows.lastChild.remove();
    update(foot, listed.next ?? [listed.is_counted, listed.keys], () => {
      if (listed.next) return moreButton(foot, rows, () => showLevel(parent, { ...scope, from: listed.next }, signal));
      if (!listed.is_counted) return h("p", { class: "note counting" }, `Counting: ${plural(listed.keys, "key")} so far`);
      return listed.rows.length === 0 && h("p", { class: "note" }, "No keys.");
    });
    mark();
  }).catch((error) => foot.replaceChildren(problem(error.message)));
}

function moreButton(foot, rows, showMore) {
  const button = h("button", {}, "Show more");
  button.addEventListener("click", () => {
    rows.lastChild.firstChild.focus();
    foot.remove();
    showMore();
  });
  return button;
}

function makeRow(row, { db, separator, prefix }, signal) {
  const href = address({ db, separator, [row.type ? "key" : "prefix"]: row.name });
  const label = name(row.name.slice(prefix.length) || row.name);
  const link = h("a", { class: "row", href, tabindex: -1 }, label, row.type ? badge(row.type) : h("span", { class: "number" }), h("span", { class: "number size" }));
  const item = h("li", {}, link);
  let opened = null;
  const setOpen = (isOpen) => {
    if (row.type) return;
    link.ariaExpanded = isOpen;
    if (isOpen === Boolean(opened)) return;
    opened?.abort();
    opened = isOpen ? new AbortController() : null;
    if (isOpen) showLevel(item.appendChild(h("div")), { db, separator, prefix: row.name }, AbortSignal.any([signal, opened.signal]));
    else item.lastChild.remove();
  };
  setOpen(false);
  link.addEventListener("click", (event) => {
    // A click on the arrow, or on the prefix that is shown already, only opens or closes it.
    const isOnArrow = event.detail > 0 && event.clientX < label.getBoundingClientRect().left;
    if (row.type || !(isOnArrow || link.ariaCurrent)) return;
    event.preventDefault();
    isSeeking = false;
    setOpen(!opened);
  });
  entries.set(link, { row, setOpen });
  return item;
}

function fillRow(link, { type, keys, bytes, is_counted }, largest) {
  const figure = (text) => (keys === 0 && !is_counted ? "…" : atLeast(text, is_counted));
  if (!type) link.children[1].textContent = figure(count(keys));
  link.lastChild.textContent = figure(size(bytes));
  if (!type) link.lastChild.style.setProperty("--share", bytes / largest);
}

/// Marks the row of the view, and opens the prefixes on the way to it. The tree is one stop for the Tab key.
function mark() {
  const links = [...$("tree").querySelectorAll(".row")];
  for (const link of links) {
    const { row, setOpen } = entries.get(link);
    link.ariaCurrent = row.name === (row.type ? view.key : view.prefix) ? "true" : null;
    link.tabIndex = -1;
    if (isSeeking && (view.key ?? view.prefix ?? "").startsWith(row.name)) setOpen(true);
  }
  const current = links.find((link) => link.ariaCurrent);
  (current ?? links[0])?.setAttribute("tabindex", 0);
  if (!current || !isSeeking) return;
  isSeeking = false;
  current.scrollIntoView({ block: "nearest" });
}

/// Lists the tree of a view anew.
export function showTree({ db, separator }, signal) {
  $("tree").replaceChildren();
  showLevel($("tree"), { db, separator, prefix: "" }, signal);
}

/// Shows where a view is in the tree.
export function reveal(shown) {
  view = shown;
  isSeeking = true;
  mark();
}

$("tree").addEventListener("keydown", (event) => {
  const { target } = event;
  const all = [...$("tree").querySelectorAll(".row, button")];
  const at = all.indexOf(target);
  const action = {
    ArrowDown: () => all[at + 1]?.focus(),
    ArrowUp: () => all[at - 1]?.focus(),
    Home: () => all[0]?.focus(),
    End: () => all.at(-1)?.focus(),
    ArrowRight: () => (target.ariaExpanded === "true" ? all[at + 1]?.focus() : entries.get(target)?.setOpen(true)),
    ArrowLeft: () => (target.ariaExpanded === "true" ? entries.get(target).setOpen(false) : target.closest("li > div")?.previousSibling.focus()),
  }[event.key];
  if (!action || event.altKey || event.metaKey) return;
  event.preventDefault();
  isSeeking = false;
  action();
});
