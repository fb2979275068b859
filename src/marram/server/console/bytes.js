// Keys and values as the API has them: text as a string, other bytes as {base64: "..."}.
//
// Owns how they are named in a URL, and compared in the order of their bytes. text.js shows them.

const encoder = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** The bytes of a value. */
export function bytesOf(value) {
  return typeof value === "string"
    ? encoder.encode(value)
    : Uint8Array.from(atob(value.base64), (char) => char.charCodeAt(0));
}

/** Bytes as the API writes them. */
export function wireOf(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return { base64: base64Of(bytes) };
  }
}

export function base64Of(bytes) {
  let binary = "";
  for (const byte of bytes) binary += String.fromCharCode(byte);
  return btoa(binary);
}

/** A value as a string with one character for each byte, to compare it or to search in it. */
export function binaryOf(value) {
  return atob(value.base64 ?? base64Of(bytesOf(value)));
}

/** The line ends of a text that a form, which knows only \n, can hold; null: it would change some. */
export function lineEnds(text) {
  if (typeof text !== "string") return null;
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

export function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}
