// One key: its name, type and time to live, and its value. A string is edited here.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { Refused, askAll } from "./api.js";
import { lineEnds } from "./bytes.js";
import { Lost, useChange } from "./change.js";
import { Elements } from "./elements.js";
import { many, moment, size, span } from "./format.js";
import { Delete, Rename, TimeToLive } from "./key-dialogs.js";
import { KINDS } from "./kinds.js";
import { Problem, uncorrected, useLive } from "./parts.js";
import { marked, quoted } from "./text.js";
import { SHOWN_MAX, Viewer } from "./viewer.js";

const PAUSE_MS = 60;  // while an arrow key is held, the keys in between are not loaded

/** onMoved(key): after it was renamed, or without a key deleted; onBack: to the list, on a narrow screen. */
export function Value({ name, onMoved, onBack }) {
  const [open, setOpen] = useState("");
  const [filter, setFilter] = useState("");  // kept here, so that it outlasts a change
  const { data, error, again } = useLive(() => load(name), 0, [], PAUSE_MS);
  const bar = html`<button class="quiet back" onClick=${onBack}>← Keys</button>`;
  if (!data) return html`<div class="part">${bar}<${Problem} error=${error} /></div>`;
  const { type, expires, bytes, total } = data;
  const left = data.ttl >= 0 ? Math.max(0, data.ttl - (performance.now() - data.at)) : null;
  const about = { name, onClose: () => setOpen("") };
  const opener = (title, kind = "") => html`<button class=${`quiet ${kind}`} onClick=${() => setOpen(title)}>${title}</button>`;
  return html`<div class="part">${bar}<header class="key-head"><h2><code>${marked(name)}</code></h2>
      ${type !== "none" && html`<p><span class=${`badge ${type}`}>${type}</span>
        ${total !== null && html`<span>${type === "string" ? size(total) : many(total, "element")}</span>`}
        ${bytes !== null && html`<span title="Estimated memory use">${size(bytes)} used</span>`}
        <span>${left === null ? "does not expire" : html`expires in ${span(left)}
          <small class="faint"> at ${moment(expires)}</small>`}</span></p>`}
      <span class="actions"><button class="quiet" data-key="r" onClick=${again}>Refresh</button>
        <${CopyName} name=${name} />
        ${type !== "none" && [opener("Rename"), opener("Time to live"), opener("Delete", "wrong")]}</span></header>
    <${Problem} error=${error} />
    ${type === "none" ? html`<p class="empty">There is no such key (any more).</p>`
      : type === "string" ? html`<${Text} key=${data.at} name=${name} value=${data.value}
          total=${total} onChange=${again} />`
      : KINDS[type] ? html`<${Elements} key=${data.at} name=${name} type=${type} total=${total}
          filter=${filter} onFilter=${setFilter} onChange=${again} />`
      : html`<p class="empty">The console cannot show a value of this type.</p>`}
    ${open === "Rename" && html`<${Rename} ...${about} onDone=${onMoved} />`}
    ${open === "Time to live" && html`<${TimeToLive} ...${about} expires=${expires} left=${left} onDone=${again} />`}
    ${open === "Delete" && html`<${Delete} ...${about} type=${type} onDone=${() => onMoved()} />`}</div>`;
}

async function load(name) {
  const [type, expires, ttl, bytes] = await askAll([
    ["TYPE", name], ["PEXPIRETIME", name], ["PTTL", name], ["MEMORY", "USAGE", name],
  ]);
  const counts = type === "string" ? [["STRLEN", name], ["GETRANGE", name, 0, SHOWN_MAX - 1]]
    : KINDS[type] ? [[KINDS[type].count, name]] : [];
  const [total = null, value = null] = await askAll(counts);
  const failed = [type, expires, ttl, total, value].find((reply) => reply?.error);
  if (failed) throw new Refused(400, failed.error);
  return { type, expires, ttl, bytes: bytes?.error ? null : bytes, total, value, at: performance.now() };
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

/** A string. It is edited as the text that is stored, whichever form is shown. */
function Text({ name, value, total, onChange }) {
  const ends = total <= SHOWN_MAX ? lineEnds(value) : null;
  const [draft, setDraft] = useState(null);
  const [error, setError] = useState(null);
  const { save, lost, isWarned } = useChange();
  const editor = useRef(null);
  useEffect(() => { uncorrected(editor.current); editor.current?.focus(); }, [draft === null]);
  async function submit() {
    const text = draft.replaceAll("\n", ends);
    try {
      await save({
        checks: [[["GET", name], value]], commands: [["SET", name, text, "KEEPTTL"]], edited: [value, text],
      });
      onChange();
    } catch (refused) {
      setError(refused);
    }
  }
  if (draft === null) {
    return html`<${Viewer} value=${value} total=${total}>${ends && html`<button data-key="e"
      onClick=${() => setDraft(value.replaceAll(ends, "\n"))}>Edit</button>`}<//>`;
  }
  return html`<div class="part"><div class="bar"><span class="note">Ctrl+Enter saves, Escape stops</span>
      <button onClick=${() => (lost ? onChange() : setDraft(null))}>Cancel</button>
      <button class="main" onClick=${submit}>${isWarned ? "Save anyway" : "Save"}</button></div>
    <${Problem} error=${error} /><${Lost} lost=${lost} />
    <textarea ref=${editor} class="value" aria-label="Value" autocapitalize="off"
      value=${draft} onInput=${(event) => setDraft(event.target.value)}
      onKeyDown=${(event) => {
        if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) submit();
        if (event.key === "Escape") { event.stopPropagation(); lost ? onChange() : setDraft(null); }
      }}></textarea></div>`;
}
