// The largest keys and prefixes, on the page of the cluster.

import { $, atLeast, count, link, name, period, plural, rowsOf, size, soft, update } from "/data/format.js";

const named = (row, what) => [link(row, { [what]: row.name }, name(row.is_cut ? `${row.name}…` : row.name)), row.db > 0 && soft(` db${row.db}`)];

export function showLargest({ large_keys, large_prefixes, large_count: { keys, is_counted, age_s, error, refusal } }) {
  const nothing = refusal ? "Not shown." : is_counted ? "None." : "None yet.";
  update($("large"), [large_keys, nothing], () =>
    rowsOf(large_keys, [["Key", (row) => named(row, row.is_cut ? "prefix" : "key")], ["Size", (row) => size(row.figure), "number"]], nothing),
  );
  update($("prefixes"), [large_prefixes, nothing], () =>
    rowsOf(large_prefixes, [
      ["Prefix", (row) => named(row, "prefix")],
      ["Keys", (row) => atLeast(count(row.keys), is_counted), "number"],
      ["Size", (row) => atLeast(size(row.bytes), is_counted), "number"],
    ], nothing),
  );
  const state = is_counted ? `Of all ${plural(keys, "key")} that you may read, counted ${period(age_s)} ago.` : `Still counting: ${plural(keys, "key")} so far.`;
  $("counted").textContent = refusal ?? (error ? `${state} The count cannot go on: ${error}` : state);
}
