// Typed text that is not saved yet. Only its own Cancel button discards it without a question.
//
// An editor or a form declares its draft with useDraft(). The page asks before it goes to a place
// at which a draft would no longer be shown, and so does the browser before it leaves the page.

import { useLayoutEffect, useRef } from "./preact-htm-3.1.1.js";

const drafts = new Set();

addEventListener("beforeunload", (event) => hasDraft() && event.preventDefault());

/** Declare a draft for as long as the component is shown. isTyped(): there is text to lose. */
export function useDraft(isTyped) {
  const draft = useRef(null);
  draft.current = isTyped;
  useLayoutEffect(() => {
    drafts.add(draft);
    return () => drafts.delete(draft);
  }, []);
}

/** Whether any editor or form has unsaved text. */
export function hasDraft() {
  return [...drafts].some((draft) => draft.current());
}

/** Ask the user, if there is text to lose. isTyped: that of one draft; by default, of any. */
export function mayDiscard(isTyped = hasDraft()) {
  return !isTyped || confirm("Discard the text that you have typed?");
}
