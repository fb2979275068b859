// Changes that replace only the value that the user saw: compare-and-set for every type.
//
// A plan is {checks, commands}, and a check is [command, reply, refusal?]. If a check with a refusal
// fails, the user reads that sentence. One without it stands for the value that the user saw: then
// what is there now is shown, and only saving again replaces that. A plan has at most one of those.
//
// A plan may also have `edited`: [the old text, the new one]. If that breaks JSON, it is saved only
// when the user saves the same text again.

import { html, useState } from "./preact-htm-3.1.1.js";
import { ask, change } from "./api.js";
import { brokenJson } from "./json.js";
import { FormDialog, Notice } from "./parts.js";
import { marked } from "./text.js";

/**
 * {save, lost, isWarned}. save(plan) throws unless it saved. lost: {now} after another client was
 * first. isWarned: saving again overrides a warning.
 */
export function useChange() {
  const [lost, setLost] = useState(null);
  const [broken, setBroken] = useState(null);  // the text that the user was warned about
  async function save({ checks = [], commands, edited }) {
    if (!commands.length) return;
    const why = edited && brokenJson(...edited);
    setBroken(why ? edited[1] : null);
    if (why && edited[1] !== broken) {
      throw new Error(`The value was JSON, and this text is not: ${why}. Nothing was saved.`);
    }
    const expected = checks.map(([command, reply, refusal]) => [command, lost && !refusal ? lost.now : reply]);
    try {
      await change({ checks: expected, commands });
    } catch (error) {
      if (error.code !== "check_failed") throw error;
      const [command, , refusal = "The key changed while it was being saved. Nothing was saved: try again."] =
        checks[error.op] ?? [];
      if (!command || checks[error.op][2]) throw new Error(refusal);
      setLost({ now: await ask(command) });
      throw Object.assign(error, { isShown: true });
    }
  }
  return { save, lost, isWarned: lost !== null || broken !== null };
}

/** What another client has made of the value. */
export function Lost({ lost }) {
  if (!lost) return null;
  return html`<${Notice} kind="warning">${lost.now === null
    ? "It was deleted or has expired meanwhile, and nothing was saved. Saving it now does not restore its time to live."
    : html`Another client changed it first, and nothing was saved. It is now:
      <pre tabindex="0">${marked(lost.now.base64 ? lost.now : lost.now.double ?? String(lost.now), true)}</pre>`}<//>`;
}

/** A form that changes something. plan(form): what to do, from the form's fields. */
export function ChangeDialog({ title, verb = "Save", isDangerous, plan, onClose, onDone, children }) {
  const { save, lost, isWarned } = useChange();
  return html`<${FormDialog} title=${title} isDangerous=${isDangerous} onClose=${onClose}
      verb=${isWarned ? `${verb} anyway` : verb}
      save=${async (form) => {
        await save(plan((name) => form.get(name).replaceAll("\r\n", "\n")));
        await onDone();  // it may reload the value, which would close a form that was opened meanwhile
      }}>
    ${children}<${Lost} lost=${lost} /><//>`;
}
