// The keys that a search finds, as many as there are: a list that asks for more as it is scrolled.
//
// Of all keys read so far, only those in sight are in the document.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { idOf } from "./bytes.js";
import { many, moment, span } from "./format.js";
import { Problem, useTicks } from "./parts.js";
import { PAGE, findKeys, prefixOf } from "./search.js";
import { marked } from "./text.js";

const ROW_PX = 30;  // as #keys [role="option"] in style.css

/** text, type: the search; chosen: a key's idOf(); total: how many there are, as text, if that is known.
 * opened: {id, type, ttl, readAt} of the key that is displayed, which may be newer than its row. */
export function KeyList({ text, type, chosen, total, opened, onChoose }) {
  useTicks(1000);
  const read = useRef({ rows: [], places: new Map(), isDone: false, isBusy: false, error: null }).current;
  const [listedAt] = useState(Date.now);
  const place = useRef(null);
  const [top, setTop] = useState(0);
  const [turn, setTurn] = useState(0);
  async function more() {
    if (read.isBusy || read.isDone) return;
    read.isBusy = true;
    const fail = (error) => { read.error = error; };
    read.pages ??= findKeys(text, type, fail);
    const rows = (await read.pages.next().catch(fail))?.value;
    for (const row of rows ?? []) {
      const id = idOf(row.key);
      // A key whose slot is being moved may come from two shards.
      if (!read.places.has(id)) read.places.set(id, read.rows.push(row) - 1);
    }
    Object.assign(read, { isDone: !rows, isBusy: false });
    setTurn((old) => old + 1);
  }
  const { rows } = read;
  const openedRow = rows[read.places.get(opened?.id)];
  if (openedRow && opened.readAt >= openedRow.readAt) Object.assign(openedRow, opened);
  const height = place.current?.clientHeight ?? 600;
  const first = Math.max(0, Math.floor(top / ROW_PX) - 10);
  const last = Math.min(rows.length, Math.ceil((top + height) / ROW_PX) + 10);
  const wantsMore = last + PAGE > rows.length;
  useEffect(() => { if (wantsMore) more(); }, [wantsMore, turn]);
  const at = read.places.get(chosen) ?? -1;
  function move(event) {
    const page = Math.floor(height / ROW_PX) - 1;
    const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -1e9, End: 1e9 };
    const step = steps[event.key];
    if (!step || !rows.length) return;
    event.preventDefault();
    const next = Math.max(0, Math.min(rows.length - 1, at < 0 ? 0 : at + step));
    const above = next * ROW_PX, box = place.current;
    box.scrollTop = Math.min(above, Math.max(box.scrollTop, above + ROW_PX - box.clientHeight));
    onChoose(rows[next].key, true);
  }
  function summary() {
    const found = many(rows.length, "key");
    if (read.error) return `${found}; the list is incomplete`;
    if (!read.isDone) return wantsMore ? `${found} so far …` : total ? `${total} keys` : `the first ${found}`;
    if (rows.length) return found;
    if (type || prefixOf(text) === null) return "No key matches.";
    return text === "" ? "There are no keys." : "No key begins with that.";
  }
  return html`<div class="part"><${Problem} error=${read.error} />
    <ul ref=${place} id="keys" role="listbox" tabindex="0" aria-label="Keys" onKeyDown=${move}
      aria-activedescendant=${at >= first && at < last ? `key-${at}` : undefined}
      onScroll=${(event) => setTop(event.target.scrollTop)}>
      <li role="presentation" style=${{ height: `${first * ROW_PX}px` }}></li>
      ${rows.slice(first, last).map((row, offset) => html`<li key=${first + offset} id=${`key-${first + offset}`}
          role="option" aria-selected=${first + offset === at} onClick=${() => onChoose(row.key)}>
        <span class=${`badge ${row.type}`}>${row.type === "none" ? "gone" : row.type ?? "?"}</span>
        <span class="name">${marked(row.key)}</span>
        ${row.ttl > 0 && html`<small title="time to live">${timeLeft(row)}</small>`}</li>`)}
      <li role="presentation" style=${{ height: `${(rows.length - last) * ROW_PX}px` }}></li>
    </ul>
    <p class="note foot"><span role="status">${summary()}</span><span>listed at ${moment(listedAt)}</span></p></div>`;
}

/** A row's time to live. Another client may have extended it since the row was read. */
function timeLeft({ ttl, readAt }) {
  const seconds = Math.round((readAt + ttl - Date.now()) / 1000);
  return seconds > 0 ? span(seconds * 1000) : "expired?";
}
