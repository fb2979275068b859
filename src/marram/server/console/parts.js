// Small parts that all views are made of.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";

/** What `load` gives, again every so often while the page is visible: {data, error, again}.
 *
 * everyMs: 0 for once; firstMs: when to begin, for what may soon be another thing.
 */
export function useLive(load, everyMs, dependencies = [], firstMs = 0) {
  const [state, setState] = useState({ data: null, error: null });
  const turn = useRef(() => {});
  useEffect(() => {
    let timer = 0, isOver = false, isAsking = false;
    turn.current = async () => {
      clearTimeout(timer);
      if (isOver || isAsking) return;
      isAsking = true;
      try {
        const data = await load();
        if (!isOver) setState({ data, error: null });
      } catch (error) {
        if (!isOver) setState((old) => ({ data: old.data, error }));
      }
      isAsking = false;
      if (!isOver && !document.hidden && everyMs) timer = setTimeout(turn.current, everyMs);
    };
    const wake = () => document.hidden || !everyMs || turn.current();  // a reload would drop an edit
    document.addEventListener("visibilitychange", wake);
    if (firstMs) timer = setTimeout(turn.current, firstMs);
    else turn.current();
    return () => {
      isOver = true;
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", wake);
    };
  }, [everyMs, ...dependencies]);
  return { ...state, again: () => turn.current() };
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

/** Something went wrong, or should be known. kind: "bad", "warning" or "good". */
export function Notice({ kind = "bad", children }) {
  return html`<div class=${`notice ${kind}`} role=${kind === "bad" ? "alert" : "status"}>
    ${children}</div>`;
}

/** What a refusal means for the user of the console. One that `isShown` elsewhere is left out. */
export function Problem({ error }) {
  if (!error || error.isShown) return null;
  if (error.code === "forbidden") {
    return html`<${Notice} kind="warning">You have no permission: ${error.message}<//>`;
  }
  if (!error.primary) return html`<${Notice}>${error.message}<//>`;
  return html`<${Notice}>Nothing was changed, because another server is in charge of this key. Use the console
    ${" "}at <a href=${`${location.protocol}//${error.primary}/${location.hash}`}>${error.primary}</a>.<//>`;
}

/** A window in front of the page; Escape closes it. */
export function Dialog({ title, onClose, children }) {
  const window = useRef(null);
  useEffect(() => {
    window.current.showModal();
    const first = "form :is(input, textarea, select):not([readonly]), form button.main, form button.danger";
    window.current.querySelector(first)?.focus();
  }, []);
  return html`<dialog ref=${window} onClose=${onClose} aria-label=${title}
    onClick=${(event) => event.target === window.current && onClose()}>
    <div class="inside"><header><h2>${title}</h2>
      <button type="button" class="quiet" aria-label="Close" onClick=${onClose}>✕</button></header>
    ${children}</div></dialog>`;
}

/** A form in a window. save(): a promise; what it refuses is shown, and the window stays. */
export function FormDialog({ title, verb, isDangerous, save, onClose, children }) {
  const [state, setState] = useState({ error: null, isBusy: false });
  async function submit(event) {
    event.preventDefault();
    setState({ error: null, isBusy: true });
    try {
      await save(new FormData(event.target));
      onClose();
    } catch (error) {
      setState({ error, isBusy: false });
    }
  }
  return html`<${Dialog} title=${title} onClose=${onClose}>
    <form onSubmit=${submit}>${children}<${Problem} error=${state.error} />
      <footer><button type="button" onClick=${onClose}>Cancel</button>
        <button class=${isDangerous ? "danger" : "main"} disabled=${state.isBusy}>${verb}</button>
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
