// One key: its name, type and time to live, and its value. A string is edited here.
//
// The key is read when it is chosen, after a change, and when its time to live ends. The editor and
// the forms outlast such a reload, and compare with the data that was shown when they were opened.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { Refused, askAll } from "./api.js";
import { lineEnds } from "./bytes.js";
import { useChange } from "./change.js";
import { mayDiscard, useDraft } from "./drafts.js";
import { ElementDialog, Elements } from "./elements.js";
import { many, moment, size, span } from "./format.js";
import { Delete, Rename, TimeToLive } from "./key-dialogs.js";
import { KINDS } from "./kinds.js";
import { Failure, Live, Problem, uncorrected, useAttempts, useLive, useTicks } from "./parts.js";
import { marked, quoted } from "./text.js";
import { SHOWN_MAX, Viewer } from "./viewer.js";

const PAUSE_MS = 60;  // while an arrow key is held, the keys in between are not loaded
const TIMER_MAX_MS = 2 ** 31 - 1;  // a longer timer would fire at once

/** onMoved(key): after it was renamed, or without a key deleted; onBack: to the list, on a narrow screen.
 * onRead({type, ttl, readAt}): after each load. */
export function Value({ name, onMoved, onRead, onBack }) {
  const [open, setOpen] = useState(null);  // {act, data, row?}
  const [edited, setEdited] = useState(null);  // the string as it was when the edit began
  const live = useLive(() => load(name), 0, [], PAUSE_MS), { data, readAt } = live;
  const reloadRows = useRef(null);
  async function refresh() {
    await live.again();
    await reloadRows.current?.();
  }
  useEffect(() => {
    if (!data) return undefined;
    onRead({ type: data.type, ttl: data.ttl, readAt });
    const timer = data.ttl >= 0 && setTimeout(refresh, Math.min(TIMER_MAX_MS, Math.max(1000, data.ttl + 1)));
    return () => clearTimeout(timer);
  }, [data]);
  const bar = html`<button class="quiet back" onClick=${onBack}>← Keys</button>`;
  if (!data) return html`<div class="part">${bar}<${Problem} error=${live.error} /></div>`;
  const { type, bytes, total, value } = data;
  const show = (act, row) => setOpen({ act, row, data });
  // Renaming or deleting the key would take the editor away.
  const opener = (act, kind = "") => html`<button class=${`quiet ${kind}`} onClick=${() => show(act)}
    disabled=${edited !== null && act !== "Time to live"}>${act}</button>`;
  function close(hasFailed) {
    setOpen(null);
    if (hasFailed) refresh();
  }
  return html`<div class="part">${bar}<${Live} of=${live}><header class="key-head"><h2><code>${marked(name)}</code></h2>
      ${type !== "none" && html`<p><span class=${`badge ${type}`}>${type}</span>
        ${total !== null && html`<span>${type === "string" ? size(total) : many(total, "element")}</span>`}
        ${bytes !== null && html`<span>about ${size(bytes)} used</span>`}
        <${Expiry} data=${data} /><span>read at ${moment(readAt)}</span></p>`}
      <span class="actions"><button class="quiet" data-key="r" onClick=${refresh}>Refresh</button>
        <${CopyName} name=${name} />
        ${type !== "none" && [opener("Rename"), opener("Time to live"), opener("Delete", "wrong")]}</span></header>
    ${edited !== null ? html`<${Editor} name=${name} value=${edited} onStale=${refresh} onClose=${() => setEdited(null)} />`
      : type === "none" ? html`<p class="empty">There is no such key (any more).</p>`
      : type === "string" ? html`<${Viewer} key=${data.at} value=${value} total=${total}>
          ${total <= SHOWN_MAX && lineEnds(value) && html`<button data-key="e"
            onClick=${() => setEdited(value)}>Edit</button>`}<//>`
      : KINDS[type] ? html`<${Elements} key=${type} name=${name} type=${type} total=${total}
          reload=${reloadRows} onOpen=${show} />`
      : html`<p class="empty">The console cannot show a value of this type.</p>`}<//>
    ${open && html`<${Opened} ...${open} name=${name} onMoved=${onMoved} onDone=${refresh} onClose=${close} />`}</div>`;
}

function Opened({ act, row, data, onMoved, ...about }) {
  if (act === "Rename") return html`<${Rename} ...${about} onDone=${onMoved} />`;
  if (act === "Time to live") return html`<${TimeToLive} ...${about} expires=${data.expires} left=${leftOf(data)} />`;
  if (act === "Delete") return html`<${Delete} ...${about} type=${data.type} shown=${data.shown} onDone=${() => onMoved()} />`;
  return html`<${ElementDialog} ...${about} act=${act} row=${row} type=${data.type} />`;
}

function Expiry({ data }) {
  useTicks(1000);
  const left = leftOf(data);
  return html`<span>${left === null ? "does not expire" : html`expires in ${span(Math.round(left / 1000) * 1000)}
    <small class="faint"> at ${moment(data.expires)}</small>`}</span>`;
}

/** The milliseconds until the key expires, or null. */
function leftOf({ ttl, at }) {
  return ttl >= 0 ? Math.max(0, ttl - (Date.now() - at)) : null;
}

/** The key's data. shown: checks (change.js) that fail once the value has changed. */
async function load(name) {
  const [type, expires, ttl, usage] = await askAll([
    ["TYPE", name], ["PEXPIRETIME", name], ["PTTL", name], ["MEMORY", "USAGE", name],
  ]);
  const at = Date.now(), bytes = usage?.error ? null : usage;
  const reads = type === "string" ? [["STRLEN", name], ["GETRANGE", name, 0, SHOWN_MAX - 1]]
    : KINDS[type] ? [[KINDS[type].count, name]] : [];
  // A large collection is not read as a whole, so only its number of elements is compared.
  const dumps = KINDS[type] && bytes !== null && bytes <= SHOWN_MAX ? [["DUMP", name]] : [];
  const replies = await askAll([...reads, ...dumps]);
  const [total = null, value = null] = replies.slice(0, reads.length);
  const failed = [type, expires, ttl, total, value].find((reply) => reply?.error);
  if (failed) throw new Refused(400, failed.error);
  const shown = [...reads, ...dumps].map((command, index) => [command, replies[index]])
    .filter(([, reply]) => !reply?.error);
  return { type, expires, ttl, bytes, total, value, shown, at };
}

/** A name that is not text is copied in quotes, as the Console view reads it. */
function CopyName({ name }) {
  const [label, setLabel] = useState("Copy name");
  async function copy() {
    const text = typeof name === "string" ? name : quoted(name);
    // A page that came over a network without TLS has no navigator.clipboard.
    const isDone = await (navigator.clipboard?.writeText(text).then(() => true, () => false) ?? copyByEvent(text));
    setLabel(isDone ? "Copied" : "Not copied");
    setTimeout(() => setLabel("Copy name"), 2000);
  }
  return html`<button class="quiet" data-key="c" aria-live="polite" onClick=${copy}>${label}</button>`;
}

function copyByEvent(text) {
  function fill(event) {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  }
  document.addEventListener("copy", fill);
  const isDone = document.execCommand("copy");
  document.removeEventListener("copy", fill);
  return isDone;
}

/** Edits a string as the text that is stored. onStale(): the displayed value may no longer be right. */
function Editor({ name, value, onStale, onClose }) {
  const ends = lineEnds(value), given = value.replaceAll(ends, "\n");
  const [draft, setDraft] = useState(given);
  const { attempt, error, isBusy, hasFailed } = useAttempts();
  const save = useChange();
  const editor = useRef(null);
  useDraft(() => draft !== given);
  useEffect(() => { uncorrected(editor.current); editor.current.focus(); }, []);
  const submit = (insists) => attempt(async () => {
    const text = editor.current.value.replaceAll("\n", ends);
    await save({
      checks: [[["GET", name], value]], commands: [["SET", name, text, "KEEPTTL"]], edited: [value, text],
    }, insists);
    await onStale();
    onClose();
  });
  function cancel() {
    if (hasFailed) onStale();
    onClose();
  }
  function press(event) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) submit(false);
    if (event.key !== "Escape") return;
    event.stopPropagation();
    if (!isBusy && mayDiscard(draft !== given)) cancel();
  }
  return html`<div class="part"><div class="bar"><span class="note">Ctrl+Enter saves, Escape stops</span>
      <button disabled=${isBusy} onClick=${cancel}>Cancel</button>
      <button class="main" disabled=${isBusy} onClick=${() => submit(false)}>Save</button></div>
    <${Failure} error=${error} verb="Save" onInsist=${() => submit(true)} />
    <textarea ref=${editor} class="value" aria-label="Value" autocapitalize="off" readonly=${isBusy}
      value=${draft} onInput=${(event) => setDraft(event.target.value)} onKeyDown=${press}></textarea></div>`;
}
