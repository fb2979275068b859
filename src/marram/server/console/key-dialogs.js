// The forms that are about a whole key: create it, rename it, set its time to live, delete it.

import { html, useRef, useState } from "./preact-htm-3.1.1.js";
import { change } from "./api.js";
import { idOf } from "./bytes.js";
import { ChangeDialog } from "./change.js";
import { readSpan, span } from "./format.js";
import { assigned, lines } from "./kinds.js";
import { Field, FormDialog } from "./parts.js";
import { isVisible, marked, quoted, unescaped } from "./text.js";

const EXISTS = "A key of that name already exists. Nothing was changed.";
const LIFETIME_MAX_MS = 1000 * 365 * 86_400_000;
const FIRST = {
  string: ["Value", (key, text) => ["SET", key, text]],
  hash: ["Fields, one per line: name=value", (key, text) => ["HSET", key, ...assigned(text)]],
  list: ["Elements, one per line", (key, text) => ["RPUSH", key, ...lines(text)]],
  set: ["Members, one per line", (key, text) => ["SADD", key, ...lines(text)]],
  "sorted set": ["Members, one per line: member=score",
    (key, text) => ["ZADD", key, ...lines(text).flatMap((line) => splitLast(line).reverse())]],
  stream: ["The first entry, one per line: name=value", (key, text) => ["XADD", key, "*", ...assigned(text)]],
};

export function NewKey({ prefix, onClose, onDone }) {
  const [type, setType] = useState("string");
  const name = useRef("");
  function plan(form) {
    name.current = form("name");
    const ms = lifetime(form("span"));
    const commands = [FIRST[type][1](name.current, form("value"))];
    if (ms) commands.push(["PEXPIRE", name.current, ms]);
    return { checks: [[["TYPE", name.current], "none", EXISTS]], commands };
  }
  return html`<${ChangeDialog} title="New key" verb="Create" plan=${plan} onClose=${onClose}
      onDone=${() => onDone(name.current)}>
    <${Field} name="name" label="Key" required defaultValue=${isVisible(prefix) ? prefix : ""} />
    <label class="field"><span>Type</span><select value=${type}
      onChange=${(event) => setType(event.target.value)}>
      ${Object.keys(FIRST).map((each) => html`<option key=${each} value=${each}>${each}</option>`)}</select></label>
    <${Field} name="value" label=${FIRST[type][0]} rows="5" required=${type !== "string"} />
    <${Field} name="span" label="Time to live" placeholder="no expiry" hint="90, 10m, 2h, 1d 12h" /><//>`;
}

/** onDone(key): with the new name. */
export function Rename({ name, onClose, onDone }) {
  const isEscaped = !isVisible(name);
  const renamed = useRef(name);
  async function save(form) {
    const target = renamed.current = isEscaped ? unescaped(form.get("name")) : form.get("name");
    if (idOf(target) === idOf(name)) return;
    const commands = [[form.has("replace") ? "RENAME" : "RENAMENX", name, target]];
    const [reply] = await change({ commands }).catch((error) => {
      if (!error.message.startsWith("CROSSSLOT")) throw error;
      throw new Error("The new name belongs to another shard, and a key is renamed only within its shard. " +
        "Names with the same {tag} share a shard.");
    });
    if (reply === 0) throw new Error(EXISTS);
  }
  return html`<${FormDialog} title="Rename the key" verb="Rename" save=${save} onClose=${onClose}
      onDone=${() => onDone(renamed.current)}>
    <${Field} name="name" label="New name" required defaultValue=${isEscaped ? quoted(name).slice(1, -1) : name}
      hint=${isEscaped && "Here \\xff stands for a byte, \\n for a line feed and \\\\ for a backslash."} />
    <label class="check"><input type="checkbox" name="replace" />Replace a key of that name, if there is one</label><//>`;
}

/** expires: as PEXPIRETIME has it; left: the milliseconds until then, or null. */
export function TimeToLive({ name, expires, left, onClose, onDone }) {
  const [given] = useState(left === null ? "" : span(Math.max(1000, left)));
  function plan(form) {
    if (form("span") === given) return { commands: [] };  // it is rounded, and would move the expiry
    const ms = lifetime(form("span"));
    return {
      checks: [[["PEXPIRETIME", name], expires, "Another client changed the time to live, or the key expired. " +
        "Nothing was saved: cancel, and try again."]],
      commands: [ms ? ["PEXPIRE", name, ms] : ["PERSIST", name]],
    };
  }
  return html`<${ChangeDialog} title="Time to live" plan=${plan} onDone=${onDone} onClose=${onClose}>
    <${Field} name="span" label="Expires in" placeholder="no expiry" defaultValue=${given}
      hint="90, 10m, 2h, 1d 12h; leave it empty for no expiry" /><//>`;
}

/** shown: the checks that hold while the value is the displayed one. */
export function Delete({ name, type, shown, onClose, onDone }) {
  const checks = [[["TYPE", name], type, "The key was deleted or replaced meanwhile. Nothing was changed."]];
  return html`<${ChangeDialog} title="Delete this key?" verb="Delete" isDangerous onDone=${onDone}
      onClose=${onClose} plan=${() => ({ checks, shown, commands: [["DEL", name]] })}>
    <p><code>${marked(name)}</code></p><//>`;
}

/** A typed time to live in milliseconds; 0 for none. Throws if it is not a duration. */
function lifetime(text) {
  const ms = text.trim() ? readSpan(text) : 0;
  if (ms === null) throw new Error(`"${text}" is not a duration, such as 90, 10m, 2h or 1d 12h`);
  if (ms > LIFETIME_MAX_MS) throw new Error("A time to live must be at most 1,000 years. Leave it empty for no expiry.");
  return ms;
}

function splitLast(line) {
  const at = line.lastIndexOf("=");
  return at < 0 ? [line, "0"] : [line.slice(0, at), line.slice(at + 1)];
}
