// What is on disk, and what is done about it: log, checkpoints, levels, compactions.

import { html, useState } from "./preact-htm-3.1.1.js";
import { perform, request } from "./api.js";
import { count, keyCount, moment, size, span } from "./format.js";
import { Facts, Notice, Panel, Problem, Share, Table } from "./parts.js";

// A checkpoint or a compaction of a large store takes long.
const UPKEEP = { writes: true, timeoutMs: 3_600_000 };

export function Storage({ stats }) {
  const [work, setWork] = useState({ name: "", done: "", error: null });
  if (!stats.data) return html`<${Problem} error=${stats.error} />`;
  const { checkpoint, history, log, lsm, recovery, sync } = stats.data;
  async function run(name, task) {
    setWork({ name, done: "", error: null });
    try {
      await task();
      setWork({ name: "", done: `${name}: done.`, error: null });
    } catch (error) {
      setWork({ name: "", done: "", error });
    }
    stats.again();
  }
  const button = (name, task) => html`<button disabled=${work.name !== ""}
    onClick=${() => run(name, task)}>${work.name === name ? `${name} …` : name}</button>`;
  return html`<div class="view"><${Problem} error=${work.error} />
    ${work.done && html`<${Notice} kind="good">${work.done}<//>`}
    <div class="pair">
      <${Panel} title="Log" note="what a restart replays"
        actions=${button("Checkpoint", () => request("POST", "/v1/checkpoint", UPKEEP))}>
        <${Facts} rows=${[
          ["Size", size(log.bytes)],
          ["Batches", count(log.batches)],
          ["Batches per sync", log.groups ? (log.batches / log.groups).toFixed(1) : "–",
            "How many writes shared one sync"],
          ["Sync, mean", sync.count ? span(sync.mean_us / 1000) : "–"],
          ["Sync, longest", sync.count ? span(sync.max_us / 1000) : "–"],
          ["Kept for replicas", size(history.kept_bytes)],
        ]} /><//>
      <${Panel} title="Checkpoints">
        <${Facts} rows=${[
          ["Last", checkpoint.running ? "running now" : moment(checkpoint.last_ms)],
          ["Since the start", count(checkpoint.count)],
          ["Failed", count(checkpoint.failures)],
          ["Generation", count(stats.data.generation)],
          ["Replayed at startup", `${count(recovery.replayed_batches)} batches`],
          ["Truncated at startup", size(recovery.cut_bytes), "An incomplete write that a crash left"],
        ]} /><//>
    </div>
    ${lsm && html`<${Tables} lsm=${lsm} button=${button} />`}
    <${Panel} title="Databases">
      <${Table} label="Databases" columns=${[["Number"], ["Keys", "number"],
        ["Expiring", "number"], ["Keys and values", "number"]]}
        rows=${Object.entries(stats.data.keyspaces).map(([number, space]) =>
          [number, keyCount(space.keys, stats.data), keyCount(space.volatile_keys, stats.data), size(space.data_bytes)])} /><//></div>`;
}

function Tables({ lsm, button }) {
  const { compaction, levels, memory, memtable } = lsm;
  const largest = Math.max(1, ...levels.map((level) => level.bytes));
  const pause = compaction.paused ? "RESUME" : "PAUSE";
  return html`<div class="view">
    <${Panel} title="Levels" note="sorted tables, the newest first">
      <${Table} label="Levels" empty="No tables yet: all data is in the log and in memory."
        columns=${[["Level"], ["Size", "number"], ["Share", "mute"], ["Tables", "number"],
          ["Rows", "number"], ["Tombstones", "number"]]}
        rows=${levels.map((level) => [level.level, size(level.bytes),
          html`<${Share} of=${level.bytes} whole=${largest} />`,
          count(level.tables), count(level.rows), count(level.tombstones)])} /><//>
    <div class="pair">
      <${Panel} title="Compactions" actions=${html`
        ${button("Compact", () => request("POST", "/v1/compact", UPKEEP))}
        ${button(pause === "PAUSE" ? "Pause" : "Resume", () => perform(["COMPACT", pause]))}`}>
        <${Facts} rows=${[
          ["Now", compaction.paused ? "paused" : compaction.running || "idle"],
          ["Owed", size(lsm.compaction_debt_bytes)],
          ["Merged", count(compaction.merges)],
          ["Read", size(compaction.read_bytes)],
          ["Written", size(compaction.written_bytes)],
          ["Write amplification", lsm.write_amplification.toFixed(2)],
          ["Space amplification", lsm.space_amplification.toFixed(2)],
        ]} /><//>
      <${Panel} title="Memory" note=${`${size(memory.bytes)} of ${size(memory.limit_bytes)}`}>
        <${Facts} rows=${[
          ["Memtables", size(memtable.bytes)],
          ...[["Blocks", lsm.block_cache], ["Rows", lsm.row_cache], ["Tables", lsm.table_cache]]
            .map(([name, cache]) => [`${name} cached`, html`${size(cache.bytes)}
              ${cache.hits + cache.misses > 0 &&
                html` <small>${(cache.hit_ratio * 100).toFixed(0)} % hits</small>`}`]),
          ["Large values", `${size(lsm.blobs.bytes)} in ${count(lsm.blobs.files)} files`],
        ]} /><//>
    </div></div>`;
}
