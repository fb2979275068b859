// Changes that replace only the value that the user saw: compare-and-set for every type.
//
// Owns what happens when a race is lost: nothing is saved, what is there now is shown, and only
// saving again replaces that.

import { html, useState } from "./preact-htm-3.1.1.js";
import { askAll, change } from "./api.js";
import { shown } from "./bytes.js";
import { FormDialog, Notice } from "./parts.js";

/** {save, lost, forget}; save(plan): see change() in api.js; lost: what the checks read now. */
export function useChange() {
  const [lost, setLost] = useState(null);
  async function save({ checks = [], commands }) {
    const expected = checks.map(([command, reply], at) => [command, lost ? lost[at] : reply]);
    try {
      await change({ checks: expected, commands });
      setLost(null);
    } catch (error) {
      if (error.code !== "check_failed") throw error;
      setLost(await askAll(checks.map(([command]) => command)));
      throw error;
    }
  }
  return { save, lost, forget: () => setLost(null) };
}

/** A form that changes something. plan(form): what to do, from the form's fields. */
export function ChangeDialog({ title, verb = "Save", isDangerous, plan, onClose, onDone, children }) {
  const { save, lost } = useChange();
  return html`<${FormDialog} title=${title} isDangerous=${isDangerous} onClose=${onClose}
      verb=${lost ? `${verb} anyway` : verb}
      save=${async (form) => {
        await save(plan((name) => form.get(name).replaceAll("\r\n", "\n")));
        onDone();
      }}>
    ${children}
    ${lost && html`<${Notice} kind="warning">Another client changed it first: it is now${" "}
      <code>${lost.map(described).join(", ")}</code>. Nothing was saved.<//>`}<//>`;
}

function described(reply) {
  return reply === null ? "missing" : shown(reply).slice(0, 200) || "empty";
}
