// The page of the data. Its address names the view that it shows, so links, reloads and the back button work.

import { ask, post } from "/data/ask.js";
import { $, address, h, problem, raw, typeLabels } from "/data/format.js";
import { showMatches, showPrefix } from "/data/summary.js";
import { reveal, showTree } from "/data/tree.js";
import { showDocuments, showKey } from "/data/value.js";

/// The user, its databases and the indexes; null while nobody is logged in.
let account = null;
/// The database and separator of the tree that is shown.
let treeOf = null;
/// These end the requests for the tree, and for the details.
let tree = new AbortController();
let detail = new AbortController();

function currentView() {
  const view = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  return { ...view, db: Number(view.db ?? account.databases[0] ?? 0) };
}

function go(target) {
  const { db, separator } = currentView();
  const before = location.href;
  location.assign(address({ db, separator, ...target }));
  if (location.href === before) showView();
}

function showHint() {
  $("query").placeholder = $("index").value ? "A query, such as shoes @price:[0 50]" : "Part of a name, or a pattern such as user:*:cart";
}

function showControls({ db, separator = ":", index = "", query = "" }) {
  const databases = [...new Set([...account.databases, db])];
  $("db").replaceChildren(...databases.map((value) => h("option", { value }, `Database ${value}`)));
  const indexes = [...new Set(["", ...account.indexes, index])];
  $("index").replaceChildren(...indexes.map((value) => h("option", { value }, value ? `Index ${value}` : "Keys")));
  $("index").hidden = indexes.length === 1;
  for (const [id, value] of Object.entries({ db, separator, index, query })) $(id).value = value;
  showHint();
}

function renderer({ key, index, query }) {
  if (key !== undefined) return showKey;
  if (index) return showDocuments;
  return query ? showMatches : showPrefix;
}

async function showView() {
  if (!account) return;
  const view = currentView();
  const render = renderer(view);
  document.title = `${(view.key ?? view.query ?? view.prefix)?.slice(0, 80) || "Data"} · DSTORE`;
  showControls(view);
  if (treeOf !== `${view.db} ${view.separator}`) {
    treeOf = `${view.db} ${view.separator}`;
    tree.abort();
    tree = new AbortController();
    showTree(view, tree.signal);
  }
  $("panes").classList.toggle("has-leaf", render !== showPrefix);
  reveal(view);
  detail.abort();
  detail = new AbortController();
  const { signal } = detail;
  $("detail").ariaBusy = true;
  await render(view, signal, (...parts) => signal.aborted || showDetail(parts)).catch((error) => {
    if (signal.aborted) return;
    $("detail").querySelector(".counting")?.replaceWith("in part");
    $("detail").firstChild?.after(problem(error.message));
  });
}

/// Replaces the details. The focus stays on "Next" and its like, so that Enter turns page after page.
function showDetail(parts) {
  const pane = $("detail");
  const focused = pane.contains(document.activeElement) && document.activeElement;
  pane.replaceChildren(...parts.filter(Boolean));
  pane.ariaBusy = null;
  if (focused) (pane.querySelector(`[rel="${focused.rel}"]`) ?? pane).focus({ preventScroll: true });
  if (pane.getBoundingClientRect().top < 0) window.scrollTo(0, 0);
}

async function start() {
  try {
    account = await ask("start", { db: 0 });
  } catch (error) {
    $("lost").textContent = error.message;
    $("lost").hidden = error.message === "";
    return;
  }
  Object.assign(typeLabels, account.types);
  $("login").hidden = true;
  $("lost").hidden = true;
  $("page").hidden = false;
  $("user").textContent = raw(account.user).textContent;
  $("logout").hidden = !account.has_session;
  treeOf = null;
  showView();
}

window.addEventListener("hashchange", showView);

window.addEventListener("loggedout", () => {
  account = null;
  tree.abort();
  detail.abort();
  $("tree").replaceChildren();
  $("detail").replaceChildren();
  $("page").hidden = true;
  $("login").hidden = false;
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, select")) return;
  event.preventDefault();
  $("query").focus();
  $("query").select();
});

$("find").addEventListener("submit", (event) => {
  event.preventDefault();
  go({ index: $("index").value || undefined, query: $("query").value || undefined });
});
$("index").addEventListener("change", showHint);
$("db").addEventListener("change", () => go({ db: $("db").value }));
$("separator").addEventListener("change", () => go({ separator: $("separator").value }));
$("refresh").addEventListener("click", () => ask("forget", { db: 0 }).then(start, start));
$("logout").addEventListener("click", () => post("/console/logout", {}).then(() => location.assign("/data")));

$("login").addEventListener("submit", async (event) => {
  event.preventDefault();
  try {
    const answer = await post("/console/login", Object.fromEntries(new FormData($("login"))));
    $("refusal").textContent = (await answer.json()).error ?? "";
    if (!answer.ok) return;
    $("login").reset();
    start();
  } catch {
    $("refusal").textContent = "The node does not answer.";
  }
});

start();
