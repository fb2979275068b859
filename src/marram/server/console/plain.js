// Values of the codec "plain" (docs/formats/plain.md), written as Python would.
//
// The bytes become text and nothing else: no object is built, and what a fallback such as pickle
// encoded stays bytes.

import { base64Of, hex } from "./bytes.js";
import { pythonString, quoted } from "./text.js";

const DEPTH_MAX = 200;
const LINE_MAX = 60;  // characters of a container's items that stay on one line
const RECORDS = [  // from the tag a0 on
  "fallback", "class", "complex", "range", "Decimal", "Fraction", "UUID", "date", "time", "datetime",
  "timedelta", "timezone", "ZoneInfo", "PosixPath", "PurePosixPath", "PureWindowsPath", "OrderedDict",
  "Counter", "deque", "numpy.ndarray", "numpy.generic",
];
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** The value in these bytes, as text; null if they are not exactly one value of the codec. */
export function plainText(bytes) {
  const input = { bytes, at: 0 };
  try {
    const text = read(input, 0);
    return input.at === bytes.length ? text : null;
  } catch {
    return null;
  }
}

function read(input, depth) {
  const [tag] = take(input, 1);
  if (tag < 0x40) return String(tag);
  if (tag < 0x80) return string(take(input, tag - 0x40));
  if (tag < 0x83) return ["None", "False", "True"][tag - 0x80];
  if (tag === 0x85) return float(take(input, 8));
  const number = readNumber(input);
  if (tag === 0x83) return String(number & 1n ? ~(number >> 1n) : number >> 1n);
  if (tag > 0x88) return container(input, tag, Number(number), depth + 1);
  const data = take(input, Number(number));
  if (tag === 0x84) return String(BigInt.asIntN(8 * data.length, BigInt(`0x0${digits(data.toReversed())}`)));
  if (tag === 0x86) return string(data);
  const literal = `b${quoted({ base64: base64Of(data) })}`;
  return tag === 0x87 ? literal : `bytearray(${literal})`;
}

function container(input, tag, count, depth) {
  if (depth > DEPTH_MAX) throw new RangeError("nested too deeply");
  const items = [], start = input.at;
  while (items.length < count) {
    items.push(tag === 0x8b ? `${read(input, depth)}: ${read(input, depth)}` : read(input, depth));
  }
  if (tag === 0x89) return enclosed("(", items, count === 1 ? ",)" : ")");
  if (tag === 0x8a) return enclosed("[", items, "]");
  if (tag === 0x8b) return enclosed("{", items, "}");
  if (tag === 0x8c) return count ? enclosed("{", items, "}") : "set()";
  if (tag === 0x8d) return count ? enclosed("frozenset({", items, "})") : "frozenset()";
  const name = RECORDS[tag - 0xa0];
  if (!name) throw new RangeError("unknown tag");
  if (name === "class") return enclosed(`${items[0].slice(1, -1)}(`, items.slice(1), ")");
  if (name === "UUID" && count === 1 && input.bytes[start] === 0x87 && input.at - start === 18) {
    const all = digits(input.bytes.subarray(start + 2, input.at));
    return `UUID("${all.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-")}")`;
  }
  if (name === "time" || name === "datetime") items.push(`fold=${items.pop()}`);
  return enclosed(`${name}(`, items.filter((item) => item !== "fold=0"), ")");
}

function enclosed(open, items, close) {
  const line = items.join(", ");
  if (line.length <= LINE_MAX || items.length === 1) return open + line + close;
  return `${open}\n  ${items.join(",\n").replaceAll("\n", "\n  ")}\n${close}`;
}

/** UTF-8, in which a lone surrogate is encoded like any other code point. */
function string(data) {
  let text = "", start = 0;
  for (let at = data.indexOf(0xed); at >= 0; at = data.indexOf(0xed, at + 1)) {
    if (data[at + 1] >> 5 !== 0b101 || data[at + 2] >> 6 !== 0b10) continue;
    const surrogate = 0xd000 | (data[at + 1] & 0x3f) << 6 | data[at + 2] & 0x3f;
    text += utf8.decode(data.subarray(start, at)) + String.fromCharCode(surrogate);
    start = at + 3;
  }
  return pythonString(text + utf8.decode(data.subarray(start)));
}

function float(data) {
  const value = new DataView(data.buffer, data.byteOffset).getFloat64(0, true);
  if (!Number.isFinite(value)) return value > 0 ? "inf" : value < 0 ? "-inf" : "nan";
  if (Math.abs(value) >= 1e16) return value.toExponential();
  if (Object.is(value, -0)) return "-0.0";
  return Number.isInteger(value) ? `${value}.0` : String(value);
}

function readNumber(input) {
  let number = 0n;
  for (let shift = 0n; shift < 63n; shift += 7n) {
    const [part] = take(input, 1);
    number |= BigInt(part & 0x7f) << shift;
    if (part < 0x80) return number;
  }
  throw new RangeError("more than 63 bits");
}

function take(input, size) {
  if (size > input.bytes.length - input.at) throw new RangeError("cut short");
  return input.bytes.subarray(input.at, input.at += size);
}

function digits(data) {
  return Array.from(data, hex).join("");
}
