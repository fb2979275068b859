// What the server does: now, and in the last half an hour.

import { html, useRef } from "./preact-htm-3.1.1.js";
import { request } from "./api.js";
import { Chart } from "./chart.js";
import { count, few, keyCount, size, span } from "./format.js";
import { noted, problemsOf } from "./health.js";
import { Live, Notice, Problem, useLive } from "./parts.js";

const KEPT = 900;

export function Overview({ stats }) {
  const samples = useRecent();
  if (!stats.data || !samples.data) {
    const error = stats.error ?? samples.error;
    return error ? html`<${Problem} error=${error} />` : html`<p class="empty">Loading …</p>`;
  }
  const now = stats.data, recent = samples.data, times = recent.time_ms;
  const last = (name) => recent[name].at(-1);
  const problems = [...problemsOf(now), ...noted(now.server.notes)];
  const perSecond = (value) => `${few(value)}/s`;
  return html`<div class="view"><${Live} of=${samples}>
    ${problems.map(({ text, kind }) => html`<${Notice} key=${text} kind=${kind}>${text}<//>`)}
    <div class="tiles">
      <${Tile} name="Commands" value=${few(last("commands_per_s"))} unit="per second" />
      <${Tile} name="Keys" value=${keyCount(now.num_keys, now)} unit=${`${size(now.data_bytes)} of data`} />
      <${Tile} name="Memory" value=${size(last("resident_bytes"))} unit="resident" />
      <${Tile} name="Disk" value=${size(last("disk_bytes"))} unit=${`engine ${now.engine}`} />
      <${Tile} name="Clients" value=${count(now.server.connected_clients)}
        unit=${`${count(now.server.connections)} since the start`} />
      <${Tile} name="Durability" value=${now.durability}
        unit=${now.sync.count ? `mean sync ${span(now.sync.mean_us / 1000)}` : "nothing synced yet"} />
    </div>
    ${times.length > 1 ? html`<div class="charts">
      <${Chart} title="Commands" times=${times} write=${perSecond} lines=${[
        { name: "all", values: recent.commands_per_s, color: "green" },
        { name: "errors", values: recent.errors_per_s, color: "red" }]} />
      <${Chart} title="Commit to disk" times=${times} write=${span}
        hint="The time to write and sync a commit group" lines=${[
        { name: "mean", values: recent.sync_mean_ms, color: "green" },
        { name: "p99", values: recent.sync_p99_ms, color: "sand" }]} />
      <${Chart} title="Event loop delay" times=${times} write=${span}
        hint="The longest time that a request waited for the server"
        lines=${[{ name: "wait", values: recent.loop_delay_ms, color: "green" }]} />
      <${Chart} title="Processor" times=${times} write=${(cores) => `${short(cores * 100)} %`}
        hint="100 % is one core" lines=${[{ name: "cpu", values: recent.cpu_cores, color: "green" }]} />
      <${Chart} title="Space" times=${times} write=${size} lines=${[
        { name: "memory", values: recent.resident_bytes, color: "green" },
        { name: "disk", values: recent.disk_bytes, color: "sand" }]} />
      <${Chart} title="Network, without HTTP and gRPC" times=${times} write=${sizePerSecond} lines=${[
        { name: "in", values: recent.received_bytes_per_s, color: "green" },
        { name: "out", values: recent.sent_bytes_per_s, color: "sand" }]} />
    </div>` : html`<p class="empty">The charts begin in a few seconds.</p>`}<//></div>`;
}

const sizePerSecond = Object.assign((bytes) => `${size(bytes)}/s`, { steps: size.steps });

function Tile({ name, value, unit }) {
  return html`<div class="tile"><h2>${name}</h2><strong>${value}</strong><span>${unit}</span></div>`;
}

function short(number) {
  return String(number < 10 ? Math.round(number * 10) / 10 : Math.round(number));
}

/** GET /v1/recent: all samples at first, then only new ones. */
function useRecent() {
  const kept = useRef(null);
  return useLive(async () => {
    const newest = kept.current?.time_ms.at(-1) ?? 0;
    const { samples } = await request("GET", `/v1/recent?after=${newest}`);
    if (kept.current && !samples.time_ms.length) return kept.current;
    const merged = {};
    for (const [name, values] of Object.entries(samples)) {
      merged[name] = [...(kept.current?.[name] ?? []), ...values].slice(-KEPT);
    }
    kept.current = merged;
    return merged;
  }, 2000);
}
