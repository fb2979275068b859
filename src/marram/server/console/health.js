// What is wrong, in a sentence each, from GET /v1/stats.

import { span } from "./format.js";

/** Problems of a server: [] where all is well. */
export function problemsOf(stats) {
  const found = [];
  const { checkpoint, lsm, replication } = stats;
  if (stats.failure) {
    found.push(`The store failed and takes no writes until it is opened again: ${stats.failure}`);
  }
  if (stats.read_only && replication.role === "primary") found.push(`The store takes no writes: ${stats.read_only}`);
  if (checkpoint.last_error) found.push(`The last checkpoint failed: ${checkpoint.last_error}`);
  if (lsm?.compaction.error) found.push(`The last compaction failed: ${lsm.compaction.error}`);
  if (lsm?.compaction.paused) found.push("Compactions are paused: reads get slower with every flush.");
  if (lsm?.throttle >= 1) found.push("Writers are held back: compactions do not keep up.");
  const upstream = replication.upstream;
  if (upstream && upstream.state !== "connected") {
    const where = `${upstream.host}:${upstream.port}`;
    const why = upstream.trouble ? `: ${upstream.trouble}` : "";
    found.push(`This replica is not connected to ${where} (${upstream.state})${why}`);
  }
  for (const replica of replication.replicas) {
    if (replica.lag_seconds > 10) {
      found.push(`Replica ${replica.address} lags by ${span(replica.lag_seconds * 1000)}.`);
    }
  }
  return found;
}
