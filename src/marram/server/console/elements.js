// A table of a value's elements, page by page, with a search and with forms that change them.
//
// Owns paging, the search and the forms; kinds.js knows the types.

import { html, useEffect, useImperativeHandle, useRef, useState } from "./preact-htm-3.1.1.js";
import { ask } from "./api.js";
import { binaryOf, bytesOf, lineEnds, wireOf } from "./bytes.js";
import { ChangeDialog } from "./change.js";
import { count } from "./format.js";
import { KINDS } from "./kinds.js";
import { Dialog, Field, Live, Table, uncorrected } from "./parts.js";
import { plainText } from "./plain.js";
import { marked } from "./text.js";
import { Viewer } from "./viewer.js";

const PAGE = 200;
const SEARCH_PAGE = 1000;
const CELL_MAX = 300;  // characters; "View" shows the rest
const TYPING_MS = 150;

/** The elements of a key. type: as TYPE has it; total: how many; onOpen(act, row): show an ElementDialog.
 * reload: a ref, which gets the function that reads the displayed rows again. */
export function Elements({ name, type, total, reload, onOpen }) {
  const kind = KINDS[type];
  const [filter, setFilter] = useState("");
  const found = useRows(name, kind, filter), { rows, error, isBusy, more } = found;
  useImperativeHandle(reload, () => found.reload);
  const opener = (act, row) => html`<button class="quiet" onClick=${() => onOpen(act, row)}>${act}</button>`;
  const actions = (row) => html`<span class="row-actions">${opener("View", row)}
    ${kind.edit && lineEnds(kind.edited(row)) && opener("Edit", row)}${opener("Remove", row)}</span>`;
  return html`<div class="part"><div class="bar">
      <input type="search" aria-label="Search the elements" placeholder="Elements that contain …" value=${filter}
        ref=${uncorrected} autocomplete="off" autocapitalize="off" onInput=${(event) => setFilter(event.target.value)} />
      <span class="note" role="status">${count(rows.length)} of ${count(total)}${isBusy && " …"}</span>
      <button onClick=${() => onOpen("Add")}>Add</button></div>
    <${Live} of=${found}>
    <${Table} label="Elements" columns=${[...kind.columns, ["Actions", "mute"]]}
      empty=${isBusy || error ? "" : filter ? "No element contains that." : "There are no elements."}
      rows=${rows.map((row) => [...kind.cells(row, cell), actions(row)])} /><//>
    ${more && rows.length < total && html`<button class="more" onClick=${more}>Show more</button>`}</div>`;
}

/** {rows, readAt, error, isBusy, more, reload}: the rows that contain `filter`.
 * more() reads on, if there is more. */
function useRows(name, kind, filter) {
  const [state, setState] = useState({ rows: [], next: null, isBusy: true });
  const current = useRef(null);  // a search stops when it is no longer this one
  // With `isReload`, the old rows stay until all new ones are there, which keeps the scroll position.
  async function load(rows, next, wanted = rows.length + PAGE, isReload = false) {
    const search = current.current = {};
    const words = binaryOf(filter).split("*");
    const texts = (row) => [...kind.parts(row).flat(), kind.id?.(row) ?? null];
    setState((old) => ({ ...old, ...(!isReload && { rows, next }), error: null, isBusy: true }));
    try {
      let isBusy;
      do {
        const size = filter ? SEARCH_PAGE : PAGE;
        const page = kind.read(await ask(kind.page(name, next, size)), next, size);
        const found = page.rows.filter((row) => !filter || texts(row).some((text) => contains(text, words)));
        rows = [...rows, ...(found.length && kind.complete ? await kind.complete(name, found) : found)];
        next = page.next;
        if (search !== current.current) return;
        isBusy = next !== null && rows.length < wanted;
        if (!isReload || !isBusy) setState({ rows, next, readAt: Date.now(), isBusy });
      } while (isBusy);
    } catch (error) {
      if (search === current.current) setState((old) => ({ ...old, error, isBusy: false }));
    }
  }
  useEffect(() => {
    const timer = setTimeout(() => load([], null), filter ? TYPING_MS : 0);
    return () => { clearTimeout(timer); current.current = null; };
  }, [filter]);
  return {
    ...state,
    more: state.next !== null && !state.isBusy && (() => load(state.rows, state.next)),
    reload: () => load([], null, Math.max(PAGE, state.rows.length), true),
  };
}

/** Whether a value has all the words, in their order. */
function contains(value, words) {
  if (value === null) return false;
  const binary = binaryOf(value);
  let end = 0;
  return words.every((word) => {
    const at = binary.indexOf(word, end);
    end = at + word.length;
    return at >= 0;
  });
}

/** The window for an action of Elements: "View", "Add", "Edit" or "Remove". */
export function ElementDialog(given) {
  return html`<${given.act === "View" ? View : Form} ...${given} />`;
}

function View({ row, type, onClose }) {
  return html`<${Dialog} title="The element" onClose=${onClose}>${KINDS[type].parts(row).map(([label, value], at) =>
    html`<section class="viewed">${label !== null && html`<h3><code>${marked(label)}</code></h3>`}
      <${Viewer} value=${value} label=${`Value ${at + 1}`} /></section>`)}<//>`;
}

function Form({ act, row, name, type, onDone, onClose }) {
  const kind = KINDS[type];
  const cells = row && kind.cells(row, cell);
  const about = { onDone, onClose };
  if (act === "Remove") {
    return html`<${ChangeDialog} ...${about} title="Remove the element?" verb="Remove" isDangerous
      plan=${() => kind.remove(name, row)}><p class="cells">${cells.map((each) => html`<code>${each}</code>`)}</p><//>`;
  }
  // Without this check, a key that has just expired would come back, and never expire.
  const exists = [["TYPE", name], type, "The key was deleted, was replaced or has expired. Nothing was saved."];
  const guarded = ({ checks = [], commands }) => ({ checks: [exists, ...checks], commands });
  const field = ([id, label, rows], given) => html`<${Field} key=${id} name=${id} label=${label} rows=${rows} defaultValue=${given} />`;
  if (act === "Add") {
    return html`<${ChangeDialog} ...${about} title="Add an element" verb="Add"
      plan=${(form) => guarded(kind.add(name, form))}>${kind.fields.map((each) => field(each))}<//>`;
  }
  const text = kind.edited(row), ends = lineEnds(text), edited = kind.fields.at(-1);
  function plan(form) {
    const typed = form(edited[0]).replaceAll("\n", ends);
    return typed === text ? { commands: [] } : { ...guarded(kind.edit(name, row, typed)), edited: [text, typed] };
  }
  return html`<${ChangeDialog} ...${about} title="Edit the element" plan=${plan}>
    ${kind.fields.length > 1 && html`<p class="field"><span>${kind.fields[0][1]}</span><code>${cell(row[0])}</code></p>`}
    ${field(edited, text.replaceAll(ends, "\n"))}<//>`;
}

/** The beginning of a stored string. Bytes of the codec "plain" are decoded, and labelled so. */
function cell(value) {
  const plain = typeof value === "string" ? null : plainText(bytesOf(value));
  const whole = plain?.replace(/(,?)\n */g, (_, comma) => comma && ", ") ?? value;
  const isText = typeof whole === "string", all = isText ? whole : bytesOf(whole);
  const start = isText ? all.slice(0, CELL_MAX).replace(/\p{Cs}$/u, "") : wireOf(all.subarray(0, CELL_MAX));
  return html`${plain !== null && html`<span class="badge">Python</span> `}${marked(start)}${
    all.length > CELL_MAX && html`<span class="faint"> … more</span>`}`;
}
