// Commands as in a shell, with their syntax beside what is typed.
//
// Owns splitting a line into words, and how replies are written. What was typed may hold
// a password, so it is kept only in memory, until the page is left or the user logs out.
//
// Each line is an HTTP request, and so a session that ends at once. SELECT therefore sets the
// database in the page's URL, and other commands that only change the session are refused.
//
// Lines run one after the other, as in a shell. So commands that block take only one of the few
// connections that a browser opens to a server. If a line gets no answer, the lines that wait
// behind it are not sent, because they may depend on it.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { ask, perform, shards } from "./api.js";
import { span } from "./format.js";
import { uncorrected } from "./parts.js";
import { go, here } from "./route.js";
import { shown, unescaped } from "./text.js";

const LINES_MAX = 100;
const TIMEOUT_MS = 60_000;
const TRY = ["INFO", "SCAN 0 COUNT 20", "COMMAND DOCS SET", "CONFIG GET *"];
const OF_A_SESSION = new Set([
  "MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH", "AUTH", "HELLO", "RESET", "QUIT", "ACKS", "ASKING",
  "READONLY", "READWRITE", "SNAPSHOT OPEN", "SNAPSHOT LOCK", "CLIENT SETNAME", "CLIENT SETINFO",
  "CLIENT REPLY", "CLIENT TRACKING", "CLIENT CACHING", "CLIENT NO-EVICT", "CLIENT NO-TOUCH",
]);
// A node runs these on the keys of its own shard only.
const OF_ALL_KEYS = new Set(["SCAN", "SCANRANGE", "KEYS", "RANDOMKEY", "DBSIZE", "FLUSHDB", "FLUSHALL"]);
// Their replies are written for people, in lines. Other replies may be stored data.
const REPORTS = new Set(["INFO", "CLIENT", "CLUSTER", "MEMORY", "LATENCY", "LOLWUT"]);

// The session outlasts a change of the view. A turn has `stop` until it has a reply or an error.
const session = { turns: [], typed: [], line: "", docs: null, redraw: () => {} };
let lastTurn = Promise.resolve();

/** Forget what was typed, and its replies. */
export function forgetCommands() {
  stopFrom(session.turns[0]);
  Object.assign(session, { turns: [], typed: [], line: "" });
}

/** Cancel a turn and all later ones, unless they have ended. */
function stopFrom(first) {
  for (const turn of session.turns.slice(session.turns.indexOf(first))) turn.stop?.abort();
}

/** Send a turn's command, and put the outcome into the turn. */
async function answer(turn, words) {
  const { signal } = turn.stop, begun = performance.now();
  turn.isSent = true;
  session.redraw();
  try {
    if (signal.aborted) throw new Error("Cancelled before it was sent.");
    const reply = await send(words, turn);
    const isReport = typeof reply === "string" && REPORTS.has(shown(words[0]).toUpperCase());
    turn.reply = isReport ? reply.trimEnd() : write(reply);
  } catch (error) {
    const isUnanswered = error.status === 0 && error.code === "outcome_unknown";
    turn.error = !isUnanswered ? error.message
      : `${signal.aborted ? "Cancelled" : "No answer has come"}. The command may or may not have run.`;
    if (error.code === "outcome_unknown" && !signal.aborted) stopFrom(turn);
  }
  Object.assign(turn, { stop: null, ms: performance.now() - begun });
  session.redraw();
}

export function Console({ params }) {
  const [drawn, setDrawn] = useState(0);
  session.redraw = () => setDrawn((old) => old + 1);
  const { turns } = session;
  const [line, setLine] = useState(session.line);
  const [docs, setDocs] = useState(session.docs);
  const { typed } = session;
  const at = useRef(typed.length);
  const input = useRef(null), end = useRef(null);
  useEffect(() => {
    uncorrected(input.current);
    input.current.focus();
    if (!docs) ask(["COMMAND", "DOCS"]).then((reply) => setDocs(session.docs = readDocs(reply)), () => {});
  }, []);
  useEffect(() => { end.current.scrollIntoView({ block: "end" }); }, [drawn]);
  function type(text) {
    setLine(session.line = text);
  }
  function run(text) {
    const words = split(text);
    if (!words?.length) return;
    typed.push(text);
    at.current = typed.length;
    if (text === line) type("");
    const turn = { text, database: Number(here().params.database ?? 0), stop: new AbortController() };
    session.turns = [...session.turns, turn].filter((each, index, all) => each.stop || index >= all.length - LINES_MAX);
    session.redraw();
    lastTurn = lastTurn.then(() => answer(turn, words));
  }
  function clear() {
    session.turns = turns.filter((turn) => turn.stop);
    session.redraw();
  }
  const found = docs ? suggest(docs, line) : { names: [] };
  function press(event) {
    if (event.key === "Enter") run(line);
    else if (event.key === "Tab" && found.names.length && !event.shiftKey) type(`${found.names[0]} `);
    else if (event.key === "ArrowUp" && at.current > 0) setLine(typed[at.current -= 1]);
    else if (event.key === "ArrowDown" && at.current < typed.length) setLine(typed[at.current += 1] ?? session.line);
    else if (event.key === "l" && event.ctrlKey) clear();
    else if (event.key === "Escape") stopFrom(turns[0]);
    else return;
    event.preventDefault();
  }
  const isOpen = split(line) === null;
  return html`<div class="console">
    <div class="turns" role="log" aria-label="Replies" tabindex="0">
      ${!turns.length && html`<p class="empty">Any command, with your permissions; each line is a session of its own.</p>
        <p class="tries">${TRY.map((text) => html`<button key=${text} onClick=${() => run(text)}>${text}</button>`)}</p>`}
      ${turns.map((turn, index) => html`<div class="turn" key=${index}>
        <p><b>${promptOf(turn)}</b> ${turn.text} ${!turn.stop && html`<small class="faint">${span(turn.ms)}</small>`}</p>
        ${turn.stop ? html`<div class="waits">${turn.isSent ? "Waiting for the reply …" : "Waiting for the line above …"}
            <button onClick=${() => stopFrom(turn)}>Cancel</button></div>`
          : turn.error === undefined ? html`<pre>${turn.reply}</pre>`
          : html`<pre class="wrong">${turn.error}</pre>`}</div>`)}
      <div ref=${end}></div></div>
    <div class="ask"><label><b class="prompt">${promptOf(params)}</b>
      <input ref=${input} value=${line} aria-label="Command" autocomplete="off" autocapitalize="off"
        onInput=${(event) => type(event.target.value)} onKeyDown=${press} /></label>
      <p class="hint" role="status">${isOpen ? "A quote is not closed. Put '…' around a value that has blanks."
        : found.syntax
        ? html`<code>${found.syntax}</code> ${found.summary}`
        : found.names.length ? html`<kbd>Tab</kbd> ${found.names.join("  ")}`
        : html`<kbd>↑</kbd> what you typed before, <kbd>Tab</kbd> completes, <kbd>Ctrl+L</kbd> clears`}</p></div>
  </div>`;
}

function promptOf({ database }) {
  return database ? `db ${database} ›` : "›";
}

/** A command's reply. Throws if the command would be acknowledged, and then have no effect, or
 * would cover only one of several shards. */
async function send(words, { database, stop }) {
  const [first, second] = words.slice(0, 2).map((word) => shown(word).toUpperCase());
  const name = [first, `${first} ${second}`].find((each) => OF_A_SESSION.has(each));
  if (name) {
    throw new Error(`${name} needs a connection that lasts, and here each line runs by itself. ` +
      "Use `marram shell` or redis-cli.");
  }
  if (OF_ALL_KEYS.has(first) && (await shards()).some((shard) => !shard.is_own)) {
    throw new Error(`${first} would cover only this node's shard, but other shards have keys too. ` +
      "Use `marram shell`, or the view Keys, which both cover all shards.");
  }
  const reply = await perform(words, { database, signal: stop.signal, timeoutMs: TIMEOUT_MS });
  if (first === "SELECT" && reply === "OK") {
    for (const later of session.turns.filter((turn) => !turn.isSent)) later.database = Number(second);
    if (here().view === "console") go("console", { database: Number(second) || undefined }, true);
  }
  return reply;
}

/** A line's words: blanks part them, "..." with \n \t \xff and \", '...' as it is; null: it goes on.
 * Quotes within a word, as in {"a":1}, belong to the word. */
function split(line) {
  const words = [];
  let rest = line.trim();
  while (rest) {
    const match = /^(?:"((?:[^"\\]|\\[^])*)"|'((?:[^'\\]|\\[^])*)'|([^\s"'](?:"[^\s"]*"|[^\s"])*))(?=\s|$)\s*/.exec(rest);
    if (!match) return null;
    words.push(match[1] !== undefined ? unescaped(match[1])
      : match[2] !== undefined ? match[2].replace(/\\'/g, "'") : match[3]);
    rest = rest.slice(match[0].length);
  }
  return words;
}

/** A reply as text: numbered items, names beside their values, indented as they are nested. */
function write(reply, indent = "") {
  if (reply === null) return "(null)";
  if (typeof reply === "string" || reply.base64) return shown(reply);
  if (Array.isArray(reply)) return writeItems(reply, indent);
  if (reply.set) return writeItems(reply.set, indent);
  if (reply.map) return writeMap(reply.map, indent);
  if (reply.error) return `(error) ${reply.error.message}`;
  return reply.double ?? String(reply);
}

function writeItems(items, indent) {
  const digits = String(items.length).length;
  const lines = items.map((item, at) => {
    const number = `${String(at + 1).padStart(digits)}) `;
    return number + write(item, indent + " ".repeat(number.length));
  });
  return lines.join(`\n${indent}`) || "(empty)";
}

function writeMap(pairs, indent) {
  const names = pairs.map(([name]) => write(name));
  const width = Math.min(28, Math.max(0, ...names.map((name) => name.length))) + 2;
  const inner = indent + " ".repeat(width);
  const lines = pairs.map(([, value], at) => names[at].padEnd(width) + write(value, inner));
  return lines.join(`\n${indent}`) || "(empty)";
}

/** COMMAND DOCS as a map of names to {syntax, summary}, subcommands included. */
function readDocs(reply) {
  const found = new Map();
  for (const [name, about] of reply.map) {
    const fields = Object.fromEntries(about.map);
    const title = name.replace("|", " ").toUpperCase();
    const syntax = [title, ...(fields.arguments ?? []).map(grammar)].join(" ");
    found.set(title, { syntax, summary: fields.summary });
    if (fields.subcommands) for (const [sub, more] of readDocs(fields.subcommands)) found.set(sub, more);
  }
  return found;
}

function grammar(argument) {
  const fields = Object.fromEntries(argument.map);
  const flags = fields.flags?.set ?? [];
  const parts = (fields.arguments ?? []).map(grammar);
  let text = fields.type === "pure-token" ? "" : fields.type === "oneof" ? parts.join(" | ")
    : fields.type === "block" ? parts.join(" ") : fields.name;
  text = [fields.token, text].filter(Boolean).join(" ");
  if (flags.includes("multiple")) text += " …";
  if (flags.includes("optional")) return `[${text}]`;
  return fields.type === "oneof" ? `(${text})` : text;
}

/** What may be meant: names that begin so, and the syntax of the command that is there already. */
function suggest(docs, line) {
  const start = line.trimStart().toUpperCase();
  const words = start.split(/\s+/);
  if (!words[0]) return { names: [] };
  const names = [...docs.keys()].filter((name) => name.startsWith(start) && name !== start);
  const known = docs.get(words.slice(0, 2).join(" ")) ?? docs.get(words[0]);
  return { names: names.slice(0, 8), ...known };
}
