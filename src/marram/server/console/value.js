// One key: its type, its deadline, its value, and how they are changed.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { askAll } from "./api.js";
import { bytesOf, hexRows, lineEnds, shown } from "./bytes.js";
import { ChangeDialog, useChange } from "./change.js";
import { Elements } from "./elements.js";
import { many, moment, readSpan, size, span } from "./format.js";
import { KINDS } from "./kinds.js";
import { Field, Notice, Problem, useLive } from "./parts.js";

const WHOLE_MAX = 1 << 20;  // bytes of a string that are shown and edited
const PAUSE_MS = 60;  // who holds an arrow key is not interested in what lies between

/** name: the key; onGone: once it is deleted; onBack: to the list, on a narrow screen. */
export function Value({ name, onGone, onBack }) {
  const [open, setOpen] = useState("");
  const { data, error, again } = useLive(() => load(name), 0, [], PAUSE_MS);
  const close = () => setOpen("");
  const bar = html`<button class="quiet back" onClick=${onBack}>← Keys</button>`;
  if (!data) return html`<div class="part">${bar}<${Problem} error=${error} /></div>`;
  const { type, expires, bytes, total } = data;
  const left = expires > 0 ? expires - Date.now() : null;
  return html`<div class="part">${bar}<header class="key-head"><h2><code>${shown(name)}</code></h2>
      ${type !== "none" && html`<p><span class=${`badge ${type}`}>${type}</span>
        ${total !== null && html`<span>${type === "string" ? size(total) : many(total, "element")}</span>`}
        ${bytes !== null && html`<span title="Estimated memory use">${size(bytes)} used</span>`}
        <span>${left === null ? "does not expire" : html`expires in ${span(Math.max(0, left))}
          <small class="faint"> at ${moment(expires)}</small>`}</span></p>`}
      <span class="actions"><button class="quiet" data-key="r" onClick=${again}>Refresh</button>
        ${type !== "none" && html`<button class="quiet" onClick=${() => setOpen("deadline")}>Deadline</button>
          <button class="quiet wrong" onClick=${() => setOpen("delete")}>Delete</button>`}</span></header>
    <${Problem} error=${error} />
    ${type === "none" ? html`<p class="empty">There is no such key (any more).</p>`
      : type === "string" ? html`<${Text} key=${data.at} name=${name} value=${data.value}
          total=${total} onChange=${again} />`
      : KINDS[type] ? html`<${Elements} key=${data.at} name=${name} type=${type} total=${total}
          onChange=${again} />`
      : html`<p class="empty">The console cannot show a value of this type.</p>`}
    ${open === "deadline" && html`<${ChangeDialog} title="Time to live" onDone=${again} onClose=${close}
        plan=${(form) => deadlinePlan(name, expires, form("span"))}>
      <${Field} name="span" label="Time to live" placeholder="no expiry"
        hint="90, 10m, 2h, 1d 12h; leave it empty for no expiry" /><//>`}
    ${open === "delete" && html`<${ChangeDialog} title="Delete this key?" verb="Delete" isDangerous
        onDone=${onGone} onClose=${close}
        plan=${() => ({ checks: [[["TYPE", name], type]], commands: [["DEL", name]] })}>
      <p><code>${shown(name)}</code></p><//>`}</div>`;
}

async function load(name) {
  const [type, expires, bytes] = await askAll([
    ["TYPE", name], ["PEXPIRETIME", name], ["MEMORY", "USAGE", name],
  ]);
  for (const reply of [type, expires]) if (reply.error) throw Object.assign(new Error(), reply.error);
  const counts = type === "string" ? [["STRLEN", name], ["GETRANGE", name, 0, WHOLE_MAX - 1]]
    : KINDS[type] ? [[KINDS[type].count, name]] : [];
  const [total = null, value = null] = await askAll(counts);
  return { type, expires, bytes: bytes?.error ? null : bytes, total, value, at: performance.now() };
}

function deadlinePlan(name, expires, text) {
  const ms = text.trim() ? readSpan(text) : 0;
  if (ms === null) throw new Error(`"${text}" is not a duration, such as 90, 10m, 2h or 1d 12h`);
  return {
    checks: [[["PEXPIRETIME", name], expires]],
    commands: [ms ? ["PEXPIRE", name, ms] : ["PERSIST", name]],
  };
}

/** A string: as text, as JSON, as bytes; edited as text. */
function Text({ name, value, total, onChange }) {
  const isText = typeof value === "string";
  const isWhole = total <= WHOLE_MAX;
  const ends = isText && isWhole ? lineEnds(value) : null;
  const json = isText && isWhole ? prettyJson(value) : null;
  const [form, setForm] = useState(isText ? (json ? "JSON" : "Text") : "Bytes");
  const [draft, setDraft] = useState(null);
  const [error, setError] = useState(null);
  const { save, lost, forget } = useChange();
  const editor = useRef(null);
  useEffect(() => { if (draft !== null) editor.current?.focus(); }, [draft === null]);
  async function submit() {
    const text = draft.replaceAll("\n", ends);
    try {
      await save({ checks: [[["GET", name], value]], commands: [["SET", name, text, "KEEPTTL"]] });
      onChange();
    } catch (refused) {
      setError(refused.code === "check_failed" ? null : refused);
    }
  }
  if (draft !== null) {
    return html`<div class="part"><div class="bar"><span class="note">Ctrl+Enter saves, Escape stops</span>
        <button onClick=${() => setDraft(null)}>Cancel</button>
        <button class="main" onClick=${submit}>${lost ? "Save anyway" : "Save"}</button></div>
      <${Problem} error=${error} />
      ${lost && html`<${Notice} kind="warning">Another client changed it first, and nothing was saved. It is now:
        <pre>${lost[0] === null ? "(deleted)" : shown(lost[0]).slice(0, 2000)}</pre>
        <button onClick=${() => { forget(); onChange(); }}>Take theirs</button><//>`}
      <textarea ref=${editor} class="value" aria-label="Value" spellcheck="false" value=${draft}
        onInput=${(event) => setDraft(event.target.value)}
        onKeyDown=${(event) => {
          if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) submit();
          if (event.key === "Escape") { event.stopPropagation(); setDraft(null); }
        }}></textarea></div>`;
  }
  const forms = [...(json ? ["JSON"] : []), ...(isText ? ["Text"] : []), "Bytes"];
  const body = form === "JSON" ? json : form === "Text" ? value : hexRows(bytesOf(value).slice(0, 65536));
  const empty = html`<span class="faint">(empty)</span>`;
  return html`<div class="part"><div class="bar"><span class="choice" role="group" aria-label="Show it as">
      ${forms.map((each) => html`<button key=${each} aria-pressed=${each === form}
        onClick=${() => setForm(each)}>${each}</button>`)}</span>
      ${!isWhole && html`<span class="note">the first ${size(WHOLE_MAX)} of ${size(total)}</span>`}
      ${ends && html`<button data-key="e"
        onClick=${() => setDraft(value.replaceAll(ends, "\n"))}>Edit</button>`}</div>
    <pre class="value" tabindex="0" role="region" aria-label="Value">${body || empty}</pre></div>`;
}

/** JSON with its lines indented; null where it is none, or a lone number or word. */
function prettyJson(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return null;
  }
}
