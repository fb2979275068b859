// Keys and values as the API has them: text as a string, other bytes as {base64: "..."}.
//
// Owns how they are shown, named in a URL, and compared in the order of their bytes.

const encoder = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true });

/** The bytes of a value. */
export function bytesOf(value) {
  return typeof value === "string"
    ? encoder.encode(value)
    : Uint8Array.from(atob(value.base64), (char) => char.charCodeAt(0));
}

/** Bytes as the API writes them. */
export function wireOf(bytes) {
  try {
    // A byte order mark would be dropped by the decoder.
    const text = strict.decode(bytes);
    if (encoder.encode(text).length === bytes.length) return text;
  } catch { /* not UTF-8 */ }
  let binary = "";
  for (const byte of bytes) binary += String.fromCharCode(byte);
  return { base64: btoa(binary) };
}

/** A value for people, on one line: control characters are shown, other bytes as \xff. */
export function shown(value) {
  if (value === null || value === undefined) return "";
  if (typeof value === "object" && "base64" in value) {
    let text = "";
    for (const byte of bytesOf(value)) {
      text += byte > 31 && byte < 127 ? String.fromCharCode(byte) : `\\x${hex(byte)}`;
    }
    return text;
  }
  return String(value).replace(/[\u0000-\u001f]/g, (char) =>
    String.fromCharCode(0x2400 + char.charCodeAt(0)));
}

/** The line ends of a text that a form, which knows only \n, can hold; null: it would change some. */
export function lineEnds(text) {
  if (!text.includes("\r")) return "\n";
  return /\r(?!\n)|(?<!\r)\n/.test(text) ? null : "\r\n";
}

/** A key as a part of a URL, and what tells it from all others. */
export function idOf(key) {
  let text = "";
  for (const byte of bytesOf(key)) {
    const char = String.fromCharCode(byte);
    text += /[\w.:~-]/.test(char) ? char : `%${hex(byte).toUpperCase()}`;
  }
  return text;
}

/** The inverse of idOf(). */
export function keyOf(id) {
  const bytes = [];
  for (const [, escaped, char] of id.matchAll(/%([0-9a-f]{2})|([^])/gi)) {
    if (escaped) bytes.push(parseInt(escaped, 16));
    else bytes.push(...encoder.encode(char));
  }
  return wireOf(Uint8Array.from(bytes));
}

/** The first key there may be after this one. */
export function after(key) {
  return wireOf(Uint8Array.from([...bytesOf(key), 0]));
}

/** The first key after all that begin with the prefix; "" where there is none. */
export function prefixStop(prefix) {
  const bytes = [...bytesOf(prefix)];
  while (bytes.length && bytes.at(-1) === 255) bytes.pop();
  if (!bytes.length) return "";
  bytes[bytes.length - 1] += 1;
  return wireOf(Uint8Array.from(bytes));
}

/** Bytes in rows of 16: where, their digits, their characters. */
export function hexRows(bytes) {
  const rows = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const part = [...bytes.slice(at, at + 16)];
    const digits = part.map(hex).join(" ").padEnd(47);
    const text = part.map((b) => (b > 31 && b < 127 ? String.fromCharCode(b) : "·")).join("");
    rows.push(`${at.toString(16).padStart(6, "0")}  ${digits}  ${text}`);
  }
  return rows.join("\n");
}

function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}
