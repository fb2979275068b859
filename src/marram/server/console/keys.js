// The keys, in their order, as many as there are: a list that asks for more as it is scrolled.
//
// Owns the list and its keyboard; value.js shows what is chosen. The URL has prefix, key and database.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { after, bytesOf, idOf, keyOf, prefixStop, shown, wireOf } from "./bytes.js";
import { ask, askAll } from "./api.js";
import { ChangeDialog } from "./change.js";
import { many, readSpan, span } from "./format.js";
import { assigned, lines } from "./kinds.js";
import { Field, Problem } from "./parts.js";
import { go, here } from "./route.js";
import { Value } from "./value.js";

const PAGE = 250;
const ROW_PX = 30;  // as .keys li in style.css
const GROUPS_MAX = 14;
const KIND_NAMES = { string: "str", hash: "hash", list: "list", set: "set", zset: "zset", stream: "log" };

let isSearching = false;  // before the view was there

/** Go where one types what keys begin with. */
export function search() {
  const input = document.getElementById("search");
  if (input) return input.select();
  isSearching = true;
  go("keys", { database: here().params.database });
}

export function Keys({ params, stats }) {
  const database = params.database ?? "0";
  const total = stats.data?.keyspaces[database]?.keys;
  const prefix = keyOf(params.prefix ?? "");
  const name = params.key === undefined ? null : keyOf(params.key);
  const [isAdding, setAdding] = useState(false);
  const [version, setVersion] = useState(0);  // of the list: after a change it is reloaded
  const set = (changes, replace) => go("keys", { ...params, ...changes }, replace);
  useEffect(() => {
    if (isSearching) search();
    isSearching = false;
  }, []);
  const renew = () => setVersion((old) => old + 1);
  return html`<div class="part"><${Follower} stats=${stats.data} />
    <div class=${`keys${name === null ? "" : " chosen"}`}>
    <div class="names">
      <div class="bar"><input type="search" id="search" placeholder="Keys that begin with …"
          aria-label="Keys that begin with" value=${shown(prefix)} spellcheck="false" autocomplete="off"
          onInput=${(event) => set({ prefix: idOf(event.target.value) || undefined }, true)} />
        <${Databases} now=${database} keyspaces=${stats.data?.keyspaces}
          onChoose=${(number) => go("keys", { database: number === "0" ? undefined : number })} />
        <button data-key="n" onClick=${() => setAdding(true)}>New</button></div>
      <${Groups} key=${`${database} ${idOf(prefix)} ${version}`} prefix=${prefix}
        onChoose=${(group) => set({ prefix: idOf(group) || undefined })} />
      <${List} key=${`list ${database} ${idOf(prefix)} ${version}`} prefix=${prefix} chosen=${params.key} total=${total}
        onChoose=${(key, replace) => set({ key: idOf(key) }, replace)} />
    </div>
    <div class="detail">${name === null
      ? html`<p class="empty">Choose a key: <kbd>↑</kbd> <kbd>↓</kbd>, or <kbd>/</kbd> to search.</p>`
      : html`<${Value} key=${`${database} ${params.key}`} name=${name} onBack=${() => set({ key: undefined })}
          onGone=${() => { set({ key: undefined }); renew(); }} />`}</div>
    ${isAdding && html`<${NewKey} prefix=${shown(prefix)} onClose=${() => setAdding(false)}
      onDone=${(key) => { renew(); set({ key: idOf(key) }); }} />`}
  </div></div>`;
}

/** The databases that hold anything; with database 0 alone there is nothing to choose. */
function Databases({ now, keyspaces = {}, onChoose }) {
  const numbers = [...new Set(["0", now, ...Object.keys(keyspaces)])].sort((a, b) => a - b);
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
    groupsOf(prefix, () => isOver).then((found) => isOver || setGroups(found), () => {});
    return () => { isOver = true; };
  }, []);
  const length = bytesOf(prefix).length;
  const parent = length ? bytesOf(prefix).slice(0, lastBreak(bytesOf(prefix))) : null;
  if (!groups.length && !parent) return null;
  return html`<nav class="groups" aria-label="Key prefixes">
    ${parent && html`<button class="quiet" onClick=${() => onChoose(wireOf(parent))}>
      ${parent.length ? `← ${shown(wireOf(parent))}` : "← all"}</button>`}
    ${groups.map((group) => html`<button key=${idOf(group)} onClick=${() => onChoose(group)}>
      ${shown(wireOf(bytesOf(group).slice(length)))}</button>`)}</nav>`;
}

/** Ask for one key behind each group found: no count of keys makes it slow. */
async function groupsOf(prefix, isOver) {
  const found = [], stop = prefixStop(prefix), size = bytesOf(prefix).length;
  let start = prefix, alone = 0;
  while (found.length < GROUPS_MAX && alone < 8 && !isOver()) {
    const [key] = await ask("SCANRANGE", start, stop, "LIMIT", 1, "KEYS");
    if (key === undefined) break;
    const bytes = bytesOf(key);
    const end = bytes.findIndex((byte, at) => at >= size && isBreak(byte));
    if (end < 0) {
      alone += 1;
      start = after(key);
    } else {
      alone = 0;
      found.push(wireOf(bytes.slice(0, end + 1)));
      start = prefixStop(found.at(-1));
      if (start === "") break;
    }
  }
  return found;
}

function isBreak(byte) {
  return byte === 0x3a || byte === 0x2f;  // : and /
}

function lastBreak(bytes) {
  for (let at = bytes.length - 2; at >= 0; at -= 1) if (isBreak(bytes[at])) return at + 1;
  return 0;
}

/** The list: of all keys read so far only those in sight are in the document. */
function List({ prefix, chosen, total, onChoose }) {
  const read = useRef({ keys: [], about: [], places: new Map(), isDone: false, isBusy: false }).current;
  const place = useRef(null);
  const [top, setTop] = useState(0);
  const [error, setError] = useState(null);
  const [, redraw] = useState(0);
  async function more() {
    if (read.isBusy || read.isDone) return;
    read.isBusy = true;
    try {
      const start = read.keys.length ? after(read.keys.at(-1)) : prefix;
      const keys = await ask("SCANRANGE", start, prefixStop(prefix), "LIMIT", PAGE, "KEYS");
      const about = await askAll(keys.flatMap((key) => [["TYPE", key], ["PTTL", key]]));
      keys.forEach((key, at) => {
        read.places.set(idOf(key), read.keys.length);
        read.keys.push(key);
        read.about.push([about[2 * at], about[2 * at + 1]]);
      });
      read.isDone = !keys.length;
      setError(null);
    } catch (refused) {
      setError(refused);
      read.isDone = true;
    }
    read.isBusy = false;
    redraw((old) => old + 1);
  }
  const height = place.current?.clientHeight ?? 600;
  const first = Math.max(0, Math.floor(top / ROW_PX) - 10);
  const last = Math.min(read.keys.length, Math.ceil((top + height) / ROW_PX) + 10);
  useEffect(() => { if (last + PAGE > read.keys.length) more(); }, [last, read.keys.length]);
  const at = read.places.get(chosen) ?? -1;
  function move(event) {
    const page = Math.floor(height / ROW_PX) - 1;
    const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -1e9, End: 1e9 };
    const step = steps[event.key];
    if (!step || !read.keys.length) return;
    event.preventDefault();
    const next = Math.max(0, Math.min(read.keys.length - 1, at < 0 ? 0 : at + step));
    const above = next * ROW_PX, box = place.current;
    box.scrollTop = Math.min(above, Math.max(box.scrollTop, above + ROW_PX - box.clientHeight));
    onChoose(read.keys[next], true);
  }
  const found = read.isDone ? many(read.keys.length, "key")
    : idOf(prefix) || !total ? `the first ${many(read.keys.length, "key")}` : many(total, "key");
  return html`<div class="part"><${Problem} error=${error} />
    <ul ref=${place} id="keys" role="listbox" tabindex="0" aria-label="Keys" onKeyDown=${move}
      aria-activedescendant=${at >= first && at < last ? `key-${at}` : undefined}
      onScroll=${(event) => setTop(event.target.scrollTop)}>
      <li role="presentation" style=${{ height: `${first * ROW_PX}px` }}></li>
      ${read.keys.slice(first, last).map((key, offset) => {
        const index = first + offset, [type, ttl] = read.about[index];
        return html`<li key=${index} id=${`key-${index}`} role="option" aria-selected=${index === at}
            onClick=${() => onChoose(key)}>
          <span class=${`badge ${type}`}>${KIND_NAMES[type] ?? type}</span>
          <span class="name">${shown(key)}</span>
          ${ttl > 0 && html`<small title="time to live">${span(ttl).split(" ")[0]}</small>`}</li>`;
      })}
      <li role="presentation" style=${{ height: `${(read.keys.length - last) * ROW_PX}px` }}></li>
    </ul>
    <p class="note foot" role="status">${read.isDone && !read.keys.length && !error ? "No key begins with that." : found}</p></div>`;
}

const FIRST = {
  string: ["Value", (key, text) => ["SET", key, text]],
  hash: ["Fields, one per line: name=value", (key, text) => ["HSET", key, ...assigned(text)]],
  list: ["Elements, one per line", (key, text) => ["RPUSH", key, ...lines(text)]],
  set: ["Members, one per line", (key, text) => ["SADD", key, ...lines(text)]],
  "sorted set": ["Members, one per line: member=score",
    (key, text) => ["ZADD", key, ...lines(text).flatMap((line) => splitLast(line).reverse())]],
  stream: ["The first entry, one per line: name=value", (key, text) => ["XADD", key, "*", ...assigned(text)]],
};

function NewKey({ prefix, onClose, onDone }) {
  const [type, setType] = useState("string");
  const name = useRef("");
  function plan(form) {
    name.current = form("name");
    const ms = form("span").trim() ? readSpan(form("span")) : 0;
    if (ms === null) throw new Error(`"${form("span")}" is not a duration, such as 90, 10m, 2h or 1d 12h`);
    const commands = [FIRST[type][1](name.current, form("value"))];
    if (ms) commands.push(["PEXPIRE", name.current, ms]);
    return { checks: [[["TYPE", name.current], "none"]], commands };
  }
  return html`<${ChangeDialog} title="New key" verb="Create" plan=${plan} onClose=${onClose}
      onDone=${() => onDone(name.current)}>
    <${Field} name="name" label="Key" required defaultValue=${prefix} />
    <label class="field"><span>Type</span><select value=${type}
      onChange=${(event) => setType(event.target.value)}>
      ${Object.keys(FIRST).map((each) => html`<option key=${each} value=${each}>${each}</option>`)}</select></label>
    <${Field} name="value" label=${FIRST[type][0]} rows="5" />
    <${Field} name="span" label="Time to live" placeholder="no expiry" hint="90, 10m, 2h, 1d 12h" /><//>`;
}

function splitLast(line) {
  const at = line.lastIndexOf("=");
  return at < 0 ? [line, "0"] : [line.slice(0, at), line.slice(at + 1)];
}
