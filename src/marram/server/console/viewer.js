// One stored string, in each form that it can be read in: JSON, the codec "plain", text and bytes.

import { html, useMemo, useState } from "./preact-htm-3.1.1.js";
import { bytesOf, hexRows, lineEnds, wireOf } from "./bytes.js";
import { size } from "./format.js";
import { indentedJson } from "./json.js";
import { plainText } from "./plain.js";
import { marked } from "./text.js";

export const SHOWN_MAX = 1 << 20;  // bytes of a string
const HEX_MAX = 1 << 16;

/** total: the string's size, if `value` is only its beginning; children: more buttons. */
export function Viewer({ value, total, label = "Value", children }) {
  const bytes = useMemo(() => bytesOf(value), [value]);
  const whole = total ?? bytes.length;
  const forms = useMemo(() => formsOf(bytes.subarray(0, SHOWN_MAX), whole <= SHOWN_MAX), [bytes]);
  const [form, setForm] = useState(forms.Text?.includes("\0") ? "Bytes" : Object.keys(forms)[0]);
  const isCrLf = form === "Text" && lineEnds(forms.Text) === "\r\n";
  const body = useMemo(() => marked(isCrLf ? forms.Text.replaceAll("\r", "") : forms[form], true), [forms, form]);
  const limit = form === "Bytes" ? HEX_MAX : SHOWN_MAX;
  return html`<div class="part"><div class="bar"><span class="choice" role="group" aria-label="Show it as">
      ${Object.keys(forms).map((each) => html`<button key=${each} aria-pressed=${each === form}
        onClick=${() => setForm(each)}>${each}</button>`)}</span>
      ${whole > limit && html`<span class="note">the first ${size(limit)} of ${size(whole)}</span>`}
      ${isCrLf && html`<span class="note">Lines end in CR LF.</span>`}
      ${isPickle(bytes) && html`<span class="note">This looks like a pickle, which is never loaded.</span>`}
      ${children}</div>
    <pre class=${`value ${form.toLowerCase()}`} tabindex="0" role="region" aria-label=${label}>${body}</pre></div>`;
}

/** The text of each form that fits, the best first. */
function formsOf(bytes, isWhole) {
  // The cut may have split a character, which has at most four bytes.
  const text = (isWhole ? [0] : [0, 1, 2, 3]).map((cut) => wireOf(bytes.subarray(0, bytes.length - cut)))
    .find((each) => typeof each === "string") ?? null;
  const forms = {
    JSON: isWhole && text !== null ? indentedJson(text) : null,
    Text: text,
    Python: isWhole ? plainText(bytes) : null,  // after Text: "7" is also the codec's 55
    Bytes: hexRows(bytes.subarray(0, HEX_MAX)),
  };
  return Object.fromEntries(Object.entries(forms).filter(([, each]) => each !== null));
}

function isPickle(bytes) {
  return bytes[0] === 0x80 && bytes[1] >= 2 && bytes[1] <= 5 && bytes.at(-1) === 0x2e;
}
