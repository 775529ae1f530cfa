// Asks the node for data.

/// A node that is busy or between leaders is asked so often, with growing pauses.
const ATTEMPTS_MAX = 4;
const PAUSE_MS = 300;
/// A listing that takes longer lets the next one begin.
const TURN_MS_MAX = 300;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export const post = (path, body, signal) =>
  fetch(path, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body), signal });

/// Returns the answer to a request, or throws an error whose message is for the user.
export async function ask(what, body, signal) {
  for (let attempt = 1; ; attempt++) {
    const response = await post(`/console/data/${what}`, body, signal).catch(() => null);
    const answer = await response?.json().catch(() => null);
    signal?.throwIfAborted();
    if (answer && response.ok) return answer;
    if (response?.status === 401) window.dispatchEvent(new Event("loggedout"));
    if (response?.status !== 503 || attempt === ATTEMPTS_MAX) throw new Error(answer?.error ?? "This node does not answer.");
    await sleep(attempt * PAUSE_MS);
  }
}

/// Listings take turns. The node works on one at a time anyway, and so the browser keeps connections free for values.
let turn = Promise.resolve();

/// Calls `show` with a listing whenever it has advanced, until it is counted.
export async function list(scope, signal, show) {
  for (;;) {
    const asked = turn.then(() => ask("keys", scope, signal));
    turn = turn.then(() => Promise.race([asked.catch(() => {}), sleep(TURN_MS_MAX)]));
    const listed = await asked;
    show(listed);
    if (listed.is_counted) return;
    while (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}
