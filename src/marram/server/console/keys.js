// The Keys view: the search, the list of what it finds, and the chosen key.
//
// The URL has the search (prefix and type), the key and the database.

import { html, useEffect, useState } from "./preact-htm-3.1.1.js";
import { shards } from "./api.js";
import { bytesOf, idOf, keyOf, wireOf } from "./bytes.js";
import { keyCount } from "./format.js";
import { NewKey } from "./key-dialogs.js";
import { KeyList } from "./key-list.js";
import { KINDS } from "./kinds.js";
import { uncorrected, useLive } from "./parts.js";
import { go, here } from "./route.js";
import { findGroups, parentOf, prefixOf, textOf } from "./search.js";
import { marked, quoted } from "./text.js";
import { Value } from "./value.js";

let isSearching = false;  // before the view was there

/** Go to the search for keys. */
export function search() {
  const input = document.getElementById("search");
  if (input) return input.select();
  isSearching = true;
  go("keys", { database: here().params.database });
}

export function Keys({ params, stats }) {
  const { database = "0", type = "" } = params;
  const text = keyOf(params.prefix ?? ""), prefix = prefixOf(text);
  const name = params.key === undefined ? null : keyOf(params.key);
  const isOneShard = useLive(shards, 0).data?.length === 1;
  const all = isOneShard && text === "" && !type && stats.data?.keyspaces[database]?.keys;
  const total = all ? keyCount(all, stats.data) : null;
  const [opened, setOpened] = useState(null);  // what the chosen key's last load has found
  const [isAdding, setAdding] = useState(false);
  const [version, setVersion] = useState(0);  // of the list: after a change it is reloaded
  const set = (changes, replace) => go("keys", { ...here().params, ...changes }, replace);
  useEffect(() => {
    if (isSearching) search();
    isSearching = false;
  }, []);
  function changed(key) {
    setVersion((old) => old + 1);
    set({ key: key && idOf(key) });
  }
  function stopAdding(hasFailed) {
    setAdding(false);
    if (hasFailed) setVersion((old) => old + 1);
  }
  const listed = `${database} ${params.prefix} ${version}`;
  return html`<div class="part"><${Follower} stats=${stats.data} />
    <div class=${`keys${name === null ? "" : " chosen"}`}>
    <div class="names">
      <div class="bar"><input type="search" id="search" placeholder="Prefix, or pattern with *"
          aria-label="Search keys" ref=${uncorrected} autocomplete="off" autocapitalize="off"
          value=${typeof text === "string" ? text : quoted(text)}
          onInput=${(event) => set({ prefix: idOf(event.target.value) || undefined }, true)} />
        <select aria-label="Type of keys" value=${type}
          onChange=${(event) => set({ type: event.target.value || undefined }, true)}>
          ${["", "string", ...Object.keys(KINDS)].map((each) =>
            html`<option key=${each} value=${each}>${each || "all types"}</option>`)}</select>
        <${Databases} now=${database} stats=${stats.data}
          onChoose=${(number) => go("keys", { database: number === "0" ? undefined : number })} />
        <button data-key="n" onClick=${() => setAdding(true)}>New</button></div>
      ${prefix !== null && html`<${Groups} key=${listed} prefix=${prefix}
        onChoose=${(group) => set({ prefix: idOf(textOf(group)) || undefined })} />`}
      <${KeyList} key=${`${listed} ${type}`} text=${text} type=${type} chosen=${params.key} total=${total}
        opened=${opened} onChoose=${(key, replace) => set({ key: idOf(key) }, replace)} />
    </div>
    <div class="detail">${name === null
      ? html`<p class="empty">Choose a key: <kbd>↑</kbd> <kbd>↓</kbd>, or <kbd>/</kbd> to search.</p>`
      : html`<${Value} key=${`${database} ${params.key}`} name=${name} onBack=${() => set({ key: undefined })}
          onMoved=${changed} onRead=${(found) => setOpened({ ...found, id: params.key })} />`}</div>
    ${isAdding && html`<${NewKey} prefix=${prefix} onClose=${stopAdding} onDone=${changed} />`}
  </div></div>`;
}

/** The databases that hold anything; with database 0 alone there is nothing to choose. */
export function Databases({ now, stats, onChoose }) {
  const used = stats ? Object.keys(stats.keyspaces) : [];
  const numbers = [...new Set(["0", now, ...used])].sort((a, b) => a - b);
  return numbers.length > 1 && html`<select aria-label="Database" value=${now}
      onChange=${(event) => onChoose(event.target.value)}>
    ${numbers.map((number) => html`<option key=${number} value=${number}>db ${number}</option>`)}</select>`;
}

/** On a server that follows another one: where changes are made. */
function Follower({ stats }) {
  const leader = stats?.replication.upstream?.primary.http;
  return leader ? html`<p class="note follows">This server is a replica: make changes at${" "}
    <a href=${`${location.protocol}//${leader}/${location.hash}`}>${leader}</a>.</p>` : null;
}

/** Key prefixes, up to the next : or /. */
function Groups({ prefix, onChoose }) {
  const [groups, setGroups] = useState([]);
  useEffect(() => {
    let isOver = false;
    findGroups(prefix, () => isOver).then((found) => isOver || setGroups(found), () => {});
    return () => { isOver = true; };
  }, []);
  const length = bytesOf(prefix).length, parent = parentOf(prefix);
  if (!groups.length && !length) return null;
  return html`<nav class="groups" aria-label="Key prefixes">
    ${length > 0 && html`<button class="quiet" onClick=${() => onChoose(parent)}>
      ← ${parent === "" ? "all" : marked(parent)}</button>`}
    ${groups.map((group) => html`<button key=${idOf(group)} onClick=${() => onChoose(group)}>
      ${marked(wireOf(bytesOf(group).slice(length)))}</button>`)}</nav>`;
}
