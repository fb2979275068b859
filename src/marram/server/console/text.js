// Stored bytes as text for people, with nothing dropped or hidden.
//
// What cannot be seen (control characters, changes of direction, bytes that are not UTF-8) is
// written as an escape. marked() sets escapes apart by their color, and quoted() by quotes.

import { html } from "./preact-htm-3.1.1.js";
import { bytesOf, hex, wireOf } from "./bytes.js";

// U+FE0F can be seen: it turns the character before it into an emoji. So can U+200D between two
// emoji, which it joins.
const JOINER = String.raw`(?<=\p{ExtPict}[\ufe0f\p{EMod}]?)\u200d\p{ExtPict}`;
const unseenBut = (seen) => new RegExp(String.raw`((?:(?![ \ufe0f${seen}]|${JOINER})[\p{DI}\p{Cc}\p{Cf}\p{Cs}\p{Z}])+)`, "u");
const UNSEEN = unseenBut("");
const UNSEEN_IN_LINES = unseenBut("\n\t");
const NOT_ASCII = /([^ -~]+)/;
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const MARKS_MAX = 5000;  // more elements than that would stall the page

/** A value as elements of the page. hasLines: line feeds and tabs stay what they are. */
export function marked(value, hasLines = false) {
  if (value === "") return html`<span class="faint">(empty)</span>`;
  const pieces = piecesOf(value, hasLines ? UNSEEN_IN_LINES : UNSEEN);
  if (pieces.length > MARKS_MAX) return html`<span class="escape">${quoted(value)}</span>`;
  if (!hasLines && pieces.at(-1).endsWith(" ")) pieces.push(pieces.pop().slice(0, -1), " ");
  return pieces.map((piece, at) => (at % 2 ? html`<span class="escape">${piece}</span>` : piece));
}

/** A value in double quotes, as the Console view and redis-cli read it. */
export function quoted(value) {
  const bytewise = (char) => [...bytesOf(char)].map((byte) => `\\x${hex(byte)}`).join("");
  return inQuotes(piecesOf(value, UNSEEN, bytewise));
}

/** A string as Python writes it. */
export function pythonString(text) {
  return inQuotes(piecesOf(text, UNSEEN));
}

/** The inverse of quoted(), for the text between the quotes. */
export function unescaped(text) {
  const marks = { n: "\n", r: "\r", t: "\t", a: "\x07", b: "\b" };
  const parts = [...text.matchAll(/\\x([0-9a-fA-F]{2})|\\([^])|([^\\]+)/gu)];
  return wireOf(Uint8Array.from(parts.flatMap(([, code, mark, plain]) =>
    (code ? parseInt(code, 16) : [...bytesOf(plain ?? marks[mark] ?? mark)]))));
}

/** Whether a value is text on one line, of which every character can be seen. */
export function isVisible(value) {
  return typeof value === "string" && !UNSEEN.test(value);
}

/** A value as text: itself where that is unmistakable, else in quotes. */
export function shown(value) {
  return isVisible(value) && !/^$|^[ "(]| $/.test(value) ? value : quoted(value);
}

/** [text, escapes, text, ..., text]. wide: writes a character beyond ASCII that cannot be seen. */
function piecesOf(value, unseen, wide = codePoint) {
  const isText = typeof value === "string";
  const escape = (char) => ESCAPES[char]
    ?? (isText && char > "\x7f" ? wide(char) : `\\x${hex(char.charCodeAt(0))}`);
  return (isText ? value.split(unseen) : atob(value.base64).split(NOT_ASCII))
    .map((piece, at) => (at % 2 ? [...piece].map(escape).join("") : piece));
}

function codePoint(char) {
  const digits = char.codePointAt(0).toString(16);
  return digits.length > 4 ? `\\U${digits.padStart(8, "0")}` : `\\u${digits.padStart(4, "0")}`;
}

function inQuotes(pieces) {
  return `"${pieces.map((piece, at) => (at % 2 ? piece : piece.replace(/["\\]/g, "\\$&"))).join("")}"`;
}
