// The Queues view: the figures of all job queues, or the jobs and schedules of one.
//
// The URL has the queue, the state, the database, and the dead job after which the list begins.
// Revive and Drop send steps (commands/queue_steps.py), which change a job only if it is still in
// the state that is shown.

import { html, useState } from "./preact-htm-3.1.1.js";
import { askAll, perform, request, shards } from "./api.js";
import { bytesOf, idOf, keyOf, wireOf } from "./bytes.js";
import { count, many, moment, span } from "./format.js";
import { Databases } from "./keys.js";
import { FormDialog, Live, Notice, Panel, Problem, Table, useLive } from "./parts.js";
import { go, here, linkOf } from "./route.js";
import { marked } from "./text.js";

const EVERY_MS = 3000;
const JOBS_MAX = 100;  // in one answer of GET /v1/queues
const VALUE_BYTES = 120;  // of a value in the list; the Keys view shows all of it
const STATES = {
  ready: "Ready jobs wait for a worker.",
  delayed: "Delayed jobs become ready when they are due.",
  taken: "Taken jobs are running.",
  lost: "The workers of lost jobs have not renewed their leases. The next worker requeues them.",
  dead: "Dead jobs have used up their attempts.",
};

export function Queues({ params, stats }) {
  const { database = "0", queue, state, after } = params;
  if (queue === undefined) return html`<${All} key=${database} database=${database} stats=${stats.data} />`;
  return html`<${One} key=${`${database} ${queue}`} id=${queue} after=${after}
    state=${Object.hasOwn(STATES, state) ? state : "ready"} />`;
}

function All({ database, stats }) {
  const live = useLive(() => fromAllShards(""), EVERY_MS), { data, error } = live;
  if (!data) return html`<${Problem} error=${error} />`;
  const rows = data.queues.map((queue) => [
    html`<a href=${linkTo(queue.name, Object.keys(STATES).find((state) => queue.jobs[state]))}>
      ${marked(queue.name)}</a>${isUnserved(queue) && html` <span class="badge unserved">no job running</span>`}`,
    ...Object.keys(STATES).map((state) => html`<${Count} queue=${queue} state=${state} />`),
    seconds(queue.oldest_ready_s),
    html`<span title=${queue.longest_worker}>${seconds(queue.longest_running_s)}</span>`,
  ]);
  const headings = [...Object.keys(STATES).map(capital), "Oldest wait", "Longest run"];
  return html`<div class="view"><${Live} of=${live}><${Gaps} data=${data} />
    <${Panel} title="Jobs" note="by queue and state" actions=${html`<${Databases} now=${database} stats=${stats}
      onChoose=${(number) => go("queues", { database: number === "0" ? undefined : number })} />`}>
      <${Table} label="Queues" rows=${rows} empty="No queue has jobs or schedules."
        columns=${[["Queue"], ...headings.map((heading) => [heading, "number"])]} /><//>
    <${Schedules} queues=${data.queues} /><//></div>`;
}

function Count({ queue, state }) {
  const number = queue.jobs[state];
  if (!number) return html`<span class="faint">0</span>`;
  return html`<a href=${linkTo(queue.name, state)} class=${["lost", "dead"].includes(state) ? "wrong" : undefined}
    aria-label=${`${many(number, `${state} job`)} of ${queue.name}`}>${count(number)}</a>`;
}

function One({ id, state, after }) {
  const [changing, setChanging] = useState(null);
  const name = keyOf(id);
  const live = useLive(() => jobsOf(name, state, after), EVERY_MS, [state, after]), { data, error, again } = live;
  if (!data) return html`<${Problem} error=${error} />`;
  const [queue] = data.queues, total = queue?.jobs[data.state] ?? 0;
  const columns = columnsOf(name, data.state, (verb, job) => setChanging({ verb, job }));
  return html`<div class="view"><${Live} of=${live}><${Gaps} data=${data} />
    ${queue && isUnserved(queue) && html`<${Notice} kind="warning">Jobs are waiting, and no worker is running one.
      ${queue.oldest_ready_s > 0 && ` The oldest was due ${seconds(queue.oldest_ready_s)} ago.`}<//>`}
    <${Panel} title=${html`<a href=${linkTo()}>All queues</a> / ${marked(name)}`}
      actions=${html`<span class="choice" role="group" aria-label="State">${Object.keys(STATES).map((each) => html`
        <button key=${each} aria-pressed=${each === data.state} onClick=${() => go("queues", { ...here().params, state: each, after: undefined }, true)}>
          ${capital(each)} <b>${count(queue?.jobs[each] ?? 0)}</b></button>`)}</span>`}>
      <p class="hint">${STATES[data.state]}<${Pages} ...${data} total=${total} /></p>
      <${Table} label="Jobs" columns=${columns} empty=${`No ${data.after ? "further " : ""}job is ${data.state}.`}
        rows=${data.jobs.map((job) => columns.map(([, , cell]) => cell(job)))} /><//>
    <${Schedules} queues=${data.queues} /><//>
    ${changing && html`<${Change} name=${name} ...${changing} onDone=${again}
      onClose=${(hasFailed) => { setChanging(null); if (hasFailed) again(); }} />`}</div>`;
}

/** Which of the jobs are listed. Dead jobs stay until they are handled, so all of them can be reached. */
function Pages({ state, after, jobs, total }) {
  if (!after && total <= jobs.length) return null;
  const link = (id, text) => html` <a href=${linkOf("queues", { ...here().params, after: id })}>${text}</a>`;
  return html` These are ${after ? `${jobs.length} of the later ones` : `the first ${jobs.length}`}.
    ${after && link(undefined, "First page")}
    ${state === "dead" && jobs.length === JOBS_MAX && link(idOf(jobs.at(-1).id), "Next page")}`;
}

/** [[heading, kind, cell(job)], ...] for the jobs in one state. */
function columnsOf(name, state, change) {
  const { database } = here().params;
  const action = (verb, job) => html`<button class="quiet" onClick=${() => change(verb, job)}>${verb}</button>`;
  return [
    ["Job", undefined, (job) => html`<a class="name" title=${`Show the whole value of ${job.id}`}
      href=${linkOf("keys", { database, key: idOf(valueKey(name, job)) })}>${marked(shortId(job))}</a>`],
    ["Value", "code", (job) => html`${marked(callOf(job.value) ?? job.value)}${job.isCut && "…"}`],
    ["ready", "delayed"].includes(state) && ["Due", undefined, (job) => (job.due_ms ? moment(job.due_ms) : "–")],
    state === "taken" && ["Worker", undefined, (job) => marked(job.worker ?? "–")],
    state === "taken" && ["Running", "number", (job) => seconds(job.running_s)],
    ["Attempts", "number", (job) => count(job.attempts)],
    ["Last failure", "code", (job) => job.reason && html`<span title=${job.traceback}>${marked(job.reason)}</span>`],
    ["Actions", "mute", (job) => html`<span class="row-actions">
      ${state === "dead" && action("Revive", job)}${action("Drop", job)}</span>`],
  ].filter(Boolean);
}

function Change({ name, verb, job, onDone, onClose }) {
  const isDrop = verb === "Drop";
  async function save() {
    const listed = [job.state, job.due_ms ?? 0, job.attempts];
    const [step, ...rest] = isDrop ? ["drop-listed", job.id, ...listed] : ["revive", job.id];
    const reply = await perform(["STEP", rootOf(name), step, Date.now(), 0, ...rest]);
    if (reply[0] !== "ok") throw new Error(`This job is no longer ${job.state}, so nothing was changed.`);
  }
  return html`<${FormDialog} title=${`${verb} this job?`} verb=${verb} isDangerous=${isDrop} save=${save}
      onDone=${onDone} onClose=${onClose}>
    <p><code class="faint">${marked(job.id)}</code><br /><code>${marked(job.value)}${job.isCut && "…"}</code></p>
    <p>${isDrop ? "It is deleted for good. A handler that runs it is not interrupted." : "It gets one more attempt."}</p><//>`;
}

function Schedules({ queues }) {
  const rows = queues.flatMap((queue) => queue.schedules.map(({ name, last_ms, job }) =>
    [marked(name), marked(queue.name), job ? moment(last_ms) : "never"]));
  return rows.length > 0 && html`<${Panel} title="Schedules" note="that workers have declared">
    <${Table} label="Schedules" rows=${rows} columns=${[["Schedule"], ["Queue"], ["Last fired", "number"]]} /><//>`;
}

/** Why what is shown is incomplete. */
function Gaps({ data }) {
  return data.gaps.map((gap) => html`<${Notice} kind="warning">This list is incomplete: ${gap}<//>`);
}

/** {queues, jobs, gaps}: what GET /v1/queues answers on all shards. Throws Refused if none answers. */
async function fromAllShards(query) {
  const tail = `queues?database=${here().params.database ?? 0}${query}`;
  const results = await Promise.allSettled((await shards()).map((shard) =>
    request("GET", shard.is_own ? `/v1/${tail}` : `/v1/shards/${shard.id}/${tail}`)));
  const answers = results.flatMap((result) => result.value ?? []);
  if (!answers.length) throw results[0].reason;
  const gaps = results.flatMap((result) => result.reason?.message ?? []);
  if (answers.some((answer) => !answer.is_complete)) gaps.push("`marram queue list` shows all queues.");
  const queues = answers.flatMap((answer) => answer.queues).sort((a, b) => (a.name < b.name ? -1 : 1));
  return { queues, jobs: answers.flatMap((answer) => answer.jobs), gaps };
}

/** The same for one queue, with the beginning of each job's value. */
async function jobsOf(name, state, after) {
  const found = await fromAllShards(`&name=${idOf(name)}&state=${state}${after ? `&after=${after}` : ""}`);
  const values = await askAll(found.jobs.map((job) => ["GETRANGE", valueKey(name, job), 0, VALUE_BYTES]));
  const refused = values.find((value) => value.error);
  if (refused) throw refused.error;
  return { ...found, state, after, jobs: found.jobs.map((job, at) => ({ ...job, ...beginningOf(values[at]) })) };
}

/** {value, isCut}. Text is not cut within a character, which would turn it into bytes. */
function beginningOf(value) {
  const bytes = bytesOf(value);
  if (bytes.length <= VALUE_BYTES) return { value, isCut: false };
  let end = VALUE_BYTES;
  while (end > VALUE_BYTES - 3 && (bytes[end] & 0xc0) === 0x80) end -= 1;
  return { value: wireOf(bytes.subarray(0, end)), isCut: true };
}

/** A task's job as a call, such as resize(path="a.png"); else null. The JSON may be cut short. */
function callOf(value) {
  const [head, name] = (typeof value === "string" && /^\{"task":"([^"\\]+)","args":(?=\[)/.exec(value)) || [];
  if (!head) return null;
  const lists = [];  // the tokens of "args", and of "kwargs"
  let depth = 0;
  for (const [token] of value.slice(head.length).matchAll(/"(?:[^"\\]|\\.)*"?|./gs)) {
    const list = lists.at(-1);
    if ("]}".includes(token)) depth -= 1;
    if (depth === 1 && token === ":") list.push(`${list.pop()?.slice(1, -1)}=`);
    else if (depth > 0) list.push(depth === 1 && token === "," ? ", " : token);
    else if (lists.length === 2) break;
    else if ("[{".includes(token)) lists.push([]);
    if ("[{".includes(token)) depth += 1;
  }
  const given = lists.map((list) => list.join("")).filter(Boolean).join(", ");
  return `${name}(${given}${depth === 0 ? ")" : ""}`;
}

/** The prefix of a queue's keys, as root_of() in foundation/coding/queue_keys.py has it. */
function rootOf(name) {
  return `marram-queues/{${idOf(name).replaceAll(":", "%3A")}}/`;
}

function valueKey(name, job) {
  return `${rootOf(name)}job/${job.id}`;
}

/** The random part of a job's id. */
function shortId({ id }) {
  return id.split("-")[2] ?? id;
}

function linkTo(name, state) {
  return linkOf("queues", { database: here().params.database, queue: name && idOf(name), state });
}

function isUnserved({ jobs }) {
  return jobs.ready + jobs.lost > 0 && !jobs.taken;
}

function seconds(number) {
  return span(number === null ? null : (number < 1 ? number : Math.round(number)) * 1000);
}

function capital(word) {
  return word[0].toUpperCase() + word.slice(1);
}
