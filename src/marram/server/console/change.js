// Changes that replace only the value that the user saw: compare-and-set for every type.
//
// A plan is {checks, commands}, and a check is [command, reply, refusal?]. If a check with a refusal
// fails, the user reads that sentence. One without it stands for the value that the user saw: then
// what is there now is shown, and "Save anyway" replaces only that. A plan has at most one of those.
//
// A plan may also have these, each of which can cause a Warning (parts.js):
//
//   edited   [the old text, the new one]. The new one must not break JSON.
//   shown    more checks, which hold while the whole key is as it was displayed.
//
// After an attempt whose outcome is unknown, a plan is sent again only if the user insists.

import { html, useRef } from "./preact-htm-3.1.1.js";
import { ask, change } from "./api.js";
import { brokenJson } from "./json.js";
import { FormDialog, Warning } from "./parts.js";
import { marked } from "./text.js";

const MAYBE_SAVED = "No answer has confirmed the change, so it may have been saved. " +
  "Check that before you repeat it, or it may be made twice.";
const PROBABLY_SAVED = "The key is no longer as it was, probably because your earlier attempt was saved. " +
  "This attempt has changed nothing.";
const RACED = "The key changed while it was being saved. Nothing was saved: try again.";
const NOT_AS_SHOWN = "Another client has changed the key since it was displayed, and nothing was done. " +
  "Cancel to see its new value.";
const GONE = "It was deleted or has expired meanwhile, and nothing was saved. " +
  "Saving it now does not restore its time to live.";

/** save(plan, insists), which throws unless it has saved. insists: override the warnings so far. */
export function useChange() {
  // The user was warned about these. lost: {now}, another client's value; broken: a text.
  const warned = useRef({ lost: null, broken: null, isChanged: false, isUnknown: false }).current;
  return async function save({ checks = [], shown = [], commands, edited }, insists) {
    if (!commands.length) return;
    if (warned.isUnknown && !insists) throw new Warning(MAYBE_SAVED);
    const accepted = insists ? warned : {};
    const why = edited && brokenJson(...edited);
    if (why && edited[1] !== accepted.broken) {
      warned.broken = edited[1];
      throw new Warning(`The value was JSON, and this text is not: ${why}. Nothing was saved.`);
    }
    const expected = checks.map(([command, reply, refusal]) =>
      [command, accepted.lost && !refusal ? accepted.lost.now : reply]);
    try {
      await change({ checks: [...expected, ...(accepted.isChanged ? [] : shown)], commands });
    } catch (error) {
      if (error.code === "outcome_unknown") {
        warned.isUnknown = true;
        throw new Warning(MAYBE_SAVED, error.status > 0 && html`<p class="note">${error.message}</p>`);
      }
      if (error.code !== "check_failed") throw error;
      if (shown.length && !checks[error.op]) {
        warned.isChanged = true;
        throw new Warning(NOT_AS_SHOWN);
      }
      const [command, , refusal] = checks[error.op] ?? [null, null, RACED];
      if (refusal) throw new Error(warned.isUnknown && command ? PROBABLY_SAVED : refusal);
      const now = await ask(command), value = now?.base64 ? now : now?.double ?? String(now);
      // The attempt that got no answer has stored this very text.
      if (warned.isUnknown && now !== null && value === edited?.[1]) return;
      warned.lost = { now };
      if (now === null) throw new Warning(GONE);
      const who = warned.isUnknown ? "Your earlier attempt or another client" : "Another client";
      throw new Warning(`${who} changed it first, and nothing was saved. It is now:`,
        html`<pre tabindex="0">${marked(value, true)}</pre>`);
    }
  };
}

/** A form that changes something. plan(form): what to do, from the form's fields. */
export function ChangeDialog({ verb = "Save", plan, ...dialog }) {
  const save = useChange();
  return html`<${FormDialog} ...${dialog} verb=${verb}
    save=${(form, insists) => save(plan((name) => form.get(name).replaceAll("\r\n", "\n")), insists)} />`;
}
