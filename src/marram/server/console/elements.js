// A table of a value's elements, page by page, with changes that lose no race unnoticed.
//
// Owns paging and the forms; kinds.js knows the types.

import { html, useEffect, useState } from "./preact-htm-3.1.1.js";
import { ask } from "./api.js";
import { lineEnds, shown } from "./bytes.js";
import { ChangeDialog } from "./change.js";
import { count } from "./format.js";
import { KINDS } from "./kinds.js";
import { Field, Problem, Table } from "./parts.js";

const SHOWN_MAX = 2000;

/** The elements of a key. type: as TYPE has it; total: how many; onChange: after each change. */
export function Elements({ name, type, total, onChange }) {
  const kind = KINDS[type];
  const [page, setPage] = useState({ rows: [], next: null, error: null });
  const [open, setOpen] = useState(null);
  async function load(from) {
    try {
      const { rows, next } = kind.read(await ask(...kind.page(name, from)), from);
      setPage((old) => ({ rows: from === null ? rows : [...old.rows, ...rows], next, error: null }));
    } catch (error) {
      setPage((old) => ({ ...old, error }));
    }
  }
  useEffect(() => { load(null); }, []);
  const done = () => { load(null); onChange(); };
  const act = (row) => html`<span class="row-actions">
    ${kind.edit && row.every(isText) && html`<button class="quiet"
      onClick=${() => setOpen({ act: "edit", row })}>Edit</button>`}
    <button class="quiet" onClick=${() => setOpen({ act: "remove", row })}>Remove</button></span>`;
  return html`<div class="part"><div class="bar"><span class="note">${count(page.rows.length)} of ${count(total)}</span>
      <button onClick=${() => setOpen({ act: "add" })}>Add</button></div>
    <${Problem} error=${page.error} />
    <${Table} label="Elements" columns=${[...kind.columns, ["Actions", "mute"]]}
      rows=${page.rows.map((row) => [...kind.cells(row).map(cell), act(row)])} />
    ${page.next !== null && page.rows.length < total && html`<button class="more" onClick=${() => load(page.next)}>Show more</button>`}
    ${open && html`<${Form} ...${open} name=${name} kind=${kind} onDone=${done}
      onClose=${() => setOpen(null)} />`}</div>`;
}

function Form({ act, row, name, kind, onDone, onClose }) {
  const title = { add: "Add an element", edit: "Edit the element", remove: "Remove the element?" }[act];
  const given = act === "edit" ? kind.values(row) : {};
  return html`<${ChangeDialog} title=${title} onDone=${onDone} onClose=${onClose}
      verb=${{ add: "Add", edit: "Save", remove: "Remove" }[act]} isDangerous=${act === "remove"}
      plan=${(form) => (act === "add" ? kind.add(name, form) : kind[act](name, row, form))}>
    ${act === "remove" ? html`<p><code>${kind.cells(row).map(cell)}</code></p>`
      : kind.fields.map(([id, label, rows]) => html`<${Field} key=${id} name=${id} label=${label}
          rows=${rows} defaultValue=${given[id]} readonly=${act === "edit" && kind.fixed?.includes(id)} />`)}<//>`;
}

/** An element's part: text; a stream's fields as name=value. */
function cell(value) {
  if (Array.isArray(value)) {
    return value.map(([name, each]) => html`<span class="pair-of"><i>${shown(name)}</i>${shown(each)}</span> `);
  }
  const text = shown(value);
  return text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)} … (${count(text.length)} characters)` : text;
}

/** Whether a form can hold it as it is. */
function isText(value) {
  if (typeof value === "string") return lineEnds(value) === "\n";
  return value === null || typeof value !== "object" || "double" in value;
}
