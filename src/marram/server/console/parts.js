// Small parts that all views are made of.
//
// useLive() polls, and Live marks its data as old while the polls fail. Dialog and FormDialog keep
// typed text (drafts.js).

import { createContext, html, useContext, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { mayDiscard, useDraft } from "./drafts.js";
import { moment } from "./format.js";

/** True below a Live that has already said that its data is old. */
const IsOld = createContext(false);

/** What `load` gives, again every so often while the page is visible: {data, readAt, error, again}.
 *
 * everyMs: 0 for once; firstMs: when to begin, for what may soon be another thing.
 * With an error, `data` is still that of the time `readAt`, so show it within Live.
 */
export function useLive(load, everyMs, dependencies = [], firstMs = 0) {
  const [state, setState] = useState({ data: null, readAt: null, error: null });
  const turn = useRef(() => {});
  useEffect(() => {
    let timer = 0, isOver = false, newest = null;
    async function poll() {
      clearTimeout(timer);
      if (isOver) return;
      // A load that is in flight may have read before a change, so only the newest load counts.
      const own = newest = {};
      const result = await load().then((data) => ({ data, readAt: Date.now(), error: null }), (error) => ({ error }));
      if (isOver || own !== newest) return;
      newest = null;
      setState((old) => ({ ...old, ...result }));
      if (!document.hidden && everyMs) timer = setTimeout(poll, everyMs);
    }
    turn.current = poll;
    const wake = () => document.hidden || !everyMs || newest || poll();
    document.addEventListener("visibilitychange", wake);
    if (firstMs) timer = setTimeout(poll, firstMs);
    else poll();
    return () => {
      isOver = true;
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", wake);
    };
  }, [everyMs, ...dependencies]);
  return { ...state, again: () => turn.current() };
}

/** Shows data of useLive(). After a failed load, one notice gives its age, and the data is dimmed. */
export function Live({ of: { error, readAt }, children }) {
  const isSaid = useContext(IsOld);
  return html`${error && !isSaid && html`<${Problem} error=${error} since=${readAt} />`}
    <${IsOld.Provider} value=${isSaid || Boolean(error)}>${children}<//>`;
}

/** Draws the component again every so often, for the times that it counts down. */
export function useTicks(everyMs) {
  const [, setTicks] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTicks((old) => old + 1), everyMs);
    return () => clearInterval(timer);
  }, []);
}

/** A part of a view with a heading. */
export function Panel({ title, note, actions, children }) {
  return html`<section class="panel">
    <header><h2>${title}</h2>${note && html`<span class="note">${note}</span>`}
      ${actions && html`<span class="actions">${actions}</span>`}</header>
    ${children}
  </section>`;
}

/** Names and what they are. rows: [[name, value, explanation?], ...]; false ones are left out. */
export function Facts({ rows }) {
  return html`<dl class="facts">${rows.filter(Boolean).map(([name, value, title]) => html`
    <div key=${name} title=${title}><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** columns: [[heading, kind?], ...], kind: "number", "code", or "mute" for a heading that is not
 * seen; rows: arrays of cells. */
export function Table({ columns, rows, empty = "Nothing here.", label }) {
  if (!rows.length) return html`<p class="empty">${empty}</p>`;
  return html`<div class="scroll" tabindex="0" role="region" aria-label=${label}><table>
    <thead><tr>${columns.map(([name, kind]) => html`<th scope="col" class=${kind}>
      <span>${name}</span></th>`)}
    </tr></thead>
    <tbody>${rows.map((cells) => html`<tr>${cells.map((cell, at) => html`
      <td class=${columns[at][1]}>${cell}</td>`)}</tr>`)}</tbody></table></div>`;
}

/** Something went wrong, or should be known. kind: "bad", "warning" or "good".
 *
 * since: all that follows the notice was read at this time, and may have changed.
 */
export function Notice({ kind = "bad", since, children }) {
  if (useContext(IsOld) && kind === "good") return null;
  return html`<div class=${`notice ${kind}${since ? " old" : ""}`} role=${kind === "bad" ? "alert" : "status"}>
    ${children}${since && html` <b>What you see is from ${moment(since)}.</b>`}</div>`;
}

/** What a refusal means for the user of the console. since: as for Notice. */
export function Problem({ error, since }) {
  const isSaid = useContext(IsOld);
  if (!error || (isSaid && error.code === "silent")) return null;
  if (error.code === "forbidden") {
    return html`<${Notice} kind="warning" since=${since}>You have no permission: ${error.message}<//>`;
  }
  if (!error.primary) return html`<${Notice} since=${since}>${error.message}<//>`;
  return html`<${Notice} since=${since}>Nothing was changed, because another server is in charge of this key. Use the
    ${" "}console at <a href=${`${location.protocol}//${error.primary}/${location.hash}`}>${error.primary}</a>.<//>`;
}

/** A window in front of the page. Escape and a click beside it close it, if mayClose() agrees. */
export function Dialog({ title, mayClose = () => true, onClose, children }) {
  const window = useRef(null), pressed = useRef(null);
  useEffect(() => {
    window.current.showModal();
    // A dangerous button gets no focus, or a second Enter would press it.
    window.current.querySelector("form :is(input, textarea, select):not([readonly]), form button.main")?.focus();
  }, []);
  const close = () => mayClose() && onClose();
  // A selection that is dragged out of the window also ends with a click beside it.
  const isBeside = (event) => event.target === window.current && pressed.current === window.current;
  // A page cannot always prevent that Escape closes the window, so the window is opened again.
  return html`<dialog ref=${window} aria-label=${title}
    onClose=${() => (mayClose() ? onClose() : window.current.showModal())}
    onPointerDown=${(event) => { pressed.current = event.target; }} onClick=${(event) => isBeside(event) && close()}>
    <div class="inside"><header><h2>${title}</h2>
      <button type="button" class="quiet" aria-label="Close" onClick=${close}>✕</button></header>
    <${IsOld.Provider} value=${false}>${children}<//></div></dialog>`;
}

/** Runs one attempt to save at a time: {attempt, error, isBusy, hasFailed}. attempt(work) never throws. */
export function useAttempts() {
  const [state, setState] = useState({ error: null, isBusy: false, hasFailed: false });
  const isRunning = useRef(false);  // unlike the state, it is set before the next event
  async function attempt(work) {
    if (isRunning.current) return;
    isRunning.current = true;
    setState((old) => ({ ...old, error: null, isBusy: true }));
    const error = await work().then(() => null, (thrown) => thrown);
    isRunning.current = false;
    setState({ error, isBusy: false, hasFailed: error !== null });
  }
  return { ...state, attempt };
}

/** A refusal that the user may override. detail: elements that show more than the message. */
export class Warning extends Error {
  constructor(message, detail) {
    super(message);
    this.detail = detail;
  }
}

/** Why an attempt has failed. Only the button of a Warning overrides it, never a second Save. */
export function Failure({ error, verb, onInsist }) {
  if (!(error instanceof Warning)) return html`<${Problem} error=${error} />`;
  return html`<${Notice} kind="warning">${error.message}${error.detail}
    <button type="button" class="anyway" onClick=${onInsist}>${verb} anyway</button><//>`;
}

/** A form in a window, which stays until the outcome of saving is known.
 *
 * save(form, insists): a promise; what it refuses is shown. insists: the user overrides a Warning.
 * onDone(): after saving. onClose(hasFailed): after a failure, the data behind the window may be old.
 */
export function FormDialog({ title, verb, isDangerous, save, onDone, onClose, children }) {
  const { attempt, error, isBusy, hasFailed } = useAttempts();
  const form = useRef(null), isTyped = useRef(false);
  useDraft(() => isTyped.current);
  const submit = (insists) => attempt(async () => {
    await save(new FormData(form.current), insists);
    isTyped.current = false;
    await onDone();
    onClose(false);
  });
  const close = () => onClose(hasFailed);
  return html`<${Dialog} title=${title} mayClose=${() => !isBusy && mayDiscard(isTyped.current)} onClose=${close}>
    <form ref=${form} onInput=${() => { isTyped.current = true; }}
      onSubmit=${(event) => { event.preventDefault(); submit(false); }}>
      ${children}<${Failure} error=${error} verb=${verb} onInsist=${() => form.current.reportValidity() && submit(true)} />
      <footer><button type="button" disabled=${isBusy} onClick=${close}>Cancel</button>
        <button class=${isDangerous ? "danger" : "main"} disabled=${isBusy}>${verb}</button>
      </footer></form><//>`;
}

/** A labelled input, or a text area with `rows`. */
export function Field({ label, hint, rows, ...given }) {
  const asTyped = { autocomplete: "off", autocapitalize: "off", ...given };
  const input = rows ? html`<textarea rows=${rows} ref=${uncorrected} ...${asTyped}></textarea>`
    : html`<input ref=${uncorrected} ...${asTyped} />`;
  return html`<label class="field"><span>${label}</span>${input}
    ${hint && html`<small>${hint}</small>`}</label>`;
}

/** A ref that keeps the browser from correcting what is typed. As a property, "false" would be true. */
export function uncorrected(input) {
  input?.setAttribute("spellcheck", "false");
  input?.setAttribute("autocorrect", "off");
}

/** How much of a whole, as a bar. */
export function Share({ of, whole, label }) {
  const percent = whole ? Math.min(100, (100 * of) / whole) : 0;
  return html`<span class="share" role="img" aria-label=${label ?? `${percent.toFixed(0)} %`}>
    <span style=${{ width: `${percent}%` }}></span></span>`;
}
