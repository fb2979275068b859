// What is wrong, in a sentence each, from GET /v1/stats.

import { span } from "./format.js";

/** A server's problems as {text, kind}, where kind is that of a Notice; [] if all is well. */
export function problemsOf(stats) {
  const found = [];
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
  return [...ranked(stats.server.problems), ...found.map((text) => ({ text, kind: "warning" }))];
}

/** The notes that the server lists, as {text, kind}. A working installation may have them. */
export function noted(notes) {
  return notes.map(({ text, advice }) => ({ text: `Note: ${text}. ${advice}.`, kind: "warning" }));
}

/** The problems that the server lists, as {text, kind}. Those that make requests fail come first. */
export function ranked(problems) {
  return problems.toSorted((one, other) => !one.refuses - !other.refuses).map(({ text, advice, refuses }) => ({
    text: `${text[0].toUpperCase()}${text.slice(1)}. ${advice}.`, kind: refuses ? "bad" : "warning",
  }));
}
