// What is wrong, in a sentence each, from GET /v1/stats.

import { span } from "./format.js";

/** Problems of a server: [] where all is well. */
export function problemsOf(stats) {
  const found = stats.server.problems.map((each) => `${each.text[0].toUpperCase()}${each.text.slice(1)}. ${each.advice}.`);
  const { checkpoint, lsm, replication } = stats;
  if (checkpoint.last_error) found.push(`The last checkpoint failed: ${checkpoint.last_error}`);
  if (lsm?.compaction.error) found.push(`The last compaction failed: ${lsm.compaction.error}`);
  if (lsm?.compaction.paused) found.push("Compactions are paused: reads get slower with every flush.");
  if (lsm?.throttle >= 1) found.push("Writes are stalled: compactions do not keep up.");
  for (const replica of replication.replicas) {
    if (replica.lag_seconds > 10) {
      found.push(`Replica ${replica.address} lags by ${span(replica.lag_seconds * 1000)}.`);
    }
  }
  return found;
}
