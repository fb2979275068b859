// Leaders and lag: the shards of a cluster, or a primary's replicas.

import { html, useRef } from "./preact-htm-3.1.1.js";
import { askAll, request } from "./api.js";
import { count, keyCount, moment, size, span } from "./format.js";
import { noted, ranked } from "./health.js";
import { Facts, Live, Notice, Panel, Problem, Table, useLive } from "./parts.js";

const SLOTS = 16384;
const PATIENCE_MS = 3000;  // a frozen node must not hold up the figures of the others
const COLORS = ["green", "sand", "blue", "red", "plum", "teal"];

export function Nodes({ stats }) {
  // A server that is in no cluster refuses the command. Ask only once: each refusal counts as an error.
  const isAlone = useRef(false);
  const live = useLive(async () => {
    if (isAlone.current) return { group: null };
    const [status] = await askAll([["CLUSTER", "STATUS"]]);
    if (status.error && status.error.code !== "bad_request") throw Object.assign(new Error(), status.error);
    isAlone.current = Boolean(status.error);
    return { group: status.error ? null : JSON.parse(status) };
  }, 2000);
  const { data, error } = live;
  if (!data) return error ? html`<${Problem} error=${error} />` : null;
  return html`<div class="view"><${Live} of=${live}>
    ${data.group ? html`<${Cluster} found=${data.group} stats=${stats.data} />`
      : stats.data ? html`<${Replicas} replication=${stats.data.replication} />`
      : html`<${Problem} error=${stats.error} />`}<//></div>`;
}

function Cluster({ found, stats }) {
  const { groups } = found, problems = [...ranked(found.details), ...noted(found.notes)];
  const elections = groups[0].elections ?? [];
  const names = Object.fromEntries(groups.flatMap((group) =>
    group.members.map((member) => [member.node, addressOf(member, "resp")])));
  return html`<div class="view">
    ${problems.map(({ text, kind }) => html`<${Notice} key=${text} kind=${kind}>${text}<//>`)}
    ${!problems.length && html`<${Notice} kind="good">All nodes are there, and one leads.<//>`}
    ${groups.length > 1 && html`<${Panel} title="Slots" note=${`${count(SLOTS)}, shared by ${groups.length} shards`}>
      <${SlotMap} groups=${groups} /><//>`}
    ${groups.map((group, at) => html`<${Shard} key=${group.id} group=${group} number=${at + 1}
      ownId=${found.node} ownStats=${stats} />`)}
    <${Panel} title="Elections" note="the leaders that this node has known since its start">
      <${Table} label="Elections" columns=${[["When"], ["Epoch", "number"], ["Leader"]]}
        rows=${[...elections].reverse().map((each) =>
          [moment(each.time_ms), count(each.epoch), names[each.leader] ?? each.leader.slice(0, 8)])} /><//></div>`;
}

/** A shard's nodes. Each has its own version and size; only the leader knows the lags. */
function Shard({ group, number, ownId, ownStats }) {
  const others = group.members.filter((each) => each.connected && each.node !== ownId).map((each) => each.node);
  const { data } = useLive(() => Promise.all(others.map(statsOfNode)), 4000, [others.join()]);
  const stats = { ...Object.fromEntries(data ?? []), [ownId]: ownStats };
  const links = stats[group.leader]?.replication?.replicas ?? [];
  function row(member) {
    const { server, engine, num_keys, data_bytes, refused } = stats[member.node] ?? {};
    const lag = member.role === "leader" ? 0
      : member.lag ?? links.find((link) => link.node_id === member.node)?.lag_positions;
    return [
      html`<b>${addressOf(member, "resp")}</b> <small class="faint">${member.node.slice(0, 8)}</small>`,
      html`<span class=${`badge ${member.role}`}>${member.role}</span>`,
      server?.version ?? "–", count(lag), keyCount(num_keys, { engine }), size(data_bytes),
      !member.connected ? html`<span class="wrong">silent</span>`
        : refused ? html`<span class="faint" title=${refused.message}>gives no figures</span>` : "connected",
      member.node === ownId ? html`<span class="faint">this one</span>`
        : html`<${PageLink} address=${addressOf(member, "http")} />`];
  }
  return html`<${Panel} title=${`Shard ${group.id.slice(0, 8)}`}
    note=${`${count(slotsOf(group))} slots${group.epoch ? `, epoch ${group.epoch}` : ""}`}>
    <${Table} label=${`Nodes of shard ${number}`} rows=${group.members.map(row)}
      columns=${[["Node"], ["Role"], ["Version"], ["Missing batches", "number"], ["Keys", "number"],
        ["Data", "number"], ["State"], ["Console"]]} /><//>`;
}

/** [id, that node's GET /v1/stats], or [id, {refused}]. */
async function statsOfNode(id) {
  const asked = request("GET", `/v1/nodes/${id}/stats`, { timeoutMs: PATIENCE_MS });
  return [id, await asked.catch((refused) => ({ refused }))];
}

/** Says which server the figures of a view are about. */
export function Whose({ stats }) {
  const { data } = useLive(() => request("GET", "/v1/shards"), 30_000);
  if (!stats || !data) return html`<p class="note whose">${"\u00a0"}</p>`;  // keeps the view in its place
  const { announced } = stats.server, { role, replicas } = stats.replication;
  const own = data.shards.find((shard) => shard.is_own);
  const shard = own ? `shard ${own.id.slice(0, 8)}` : "a shard without slots";
  const what = data.shards.length ? `${role === "primary" ? "the leader of" : "a follower in"} ${shard}`
    : role === "replica" || replicas.length ? `a ${role}` : "a single server";
  return html`<p class="note whose">Figures of <b>${announced.resp ?? announced.http}</b>, ${what}.
    ${data.shards.some((each) => !each.is_own) && html` Other shards have more keys: see <a href="#/nodes">Nodes</a>.`}</p>`;
}

function SlotMap({ groups }) {
  return html`<div><svg class="slots" viewBox=${`0 0 ${SLOTS} 100`} preserveAspectRatio="none" role="img"
      aria-label="Which shard has which slots">
      ${groups.flatMap((group, at) => group.slots.map(([first, last]) => html`
        <rect key=${first} x=${first} width=${last - first + 1} height="100"
          class=${COLORS[at % COLORS.length]}><title>${`${first}–${last}: shard ${group.id.slice(0, 8)}`}</title></rect>`))}
    </svg>
    <p class="legend">${groups.map((group, at) => html`<span key=${group.id}>
      <i class=${`key ${COLORS[at % COLORS.length]}`}></i>${group.id.slice(0, 8)}</span>`)}</p></div>`;
}

function Replicas({ replication }) {
  const { replicas, role, upstream } = replication;
  return html`<div class="view">
    ${upstream && html`<${Panel} title="Follows" note=${`${upstream.host}:${upstream.port}`}
      actions=${html`<${PageLink} address=${upstream.primary.http} />`}>
      <${Facts} rows=${[
        ["Link", upstream.state],
        ["Missing", `${count(upstream.lag_positions)} batches, ${size(upstream.lag_bytes)}`],
        ["Lag", span(upstream.lag_seconds * 1000)],
        ["Full copies taken", count(upstream.full_syncs)],
      ]} /><//>`}
    <${Panel} title="Replicas" note=${`this server is a ${role}`}>
      <${Table} label="Replicas" empty="No replica follows this server."
        columns=${[["Address"], ["State"], ["Missing batches", "number"], ["Bytes", "number"], ["Lag", "number"]]}
        rows=${replicas.map((each) => [html`<b>${each.address}</b>`, each.state,
          `${count(each.lag_positions)} batches`, size(each.lag_bytes), span(each.lag_seconds * 1000)])} />
      ${!replicas.length && !upstream && html`<p class="hint">Start one with${" "}
        <code>marram serve --replica-of HOST:FRAMEPORT</code>, or three that elect their leader with${" "}
        <code>marram cluster try</code>.</p>`}<//></div>`;
}

function PageLink({ address }) {
  return address ? html`<a href=${`${location.protocol}//${address}/#/nodes`}>open</a>` : null;
}

/** Where a member's listener is: "resp=H:P http=H:P ...". */
function addressOf(member, name) {
  const word = member.address.split(" ").find((each) => each.startsWith(`${name}=`));
  return word?.slice(name.length + 1);
}

function slotsOf(group) {
  return group.slots.reduce((sum, [first, last]) => sum + last - first + 1, 0);
}
