// Numbers, sizes and times for people, always with their units.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SIZES = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const SPACE = "\u00a0";

/** 1234567 as 1,234,567. */
export function count(number) {
  return number === null || number === undefined ? "–" : whole.format(number);
}

/** "1 key", "2 keys". */
export function many(number, what) {
  return `${count(number)} ${what}${number === 1 ? "" : "s"}`;
}

/** A number of keys from a server's statistics. The engine lsm only estimates it. */
export function keyCount(number, { engine }) {
  return engine === "lsm" && number ? `about ${count(number)}` : count(number);
}

/** Bytes: 1536 as 1.5 KiB. */
export function size(bytes) {
  if (bytes === null || bytes === undefined) return "–";
  let at = 0;
  while (bytes >= 1023.5 && at < SIZES.length - 1) {
    bytes /= 1024;
    at += 1;
  }
  return short(bytes, at === 0 ? 0 : undefined) + SPACE + SIZES[at];
}

/** Bytes on an axis: at round numbers of their units. */
size.steps = Array.from({ length: 60 }, (_, power) => 2 ** power);

/** A number of any size in few digits: 12.3 k. */
export function few(number) {
  if (number === null || number === undefined) return "–";
  for (const [unit, least] of [["G", 1e9], ["M", 1e6], ["k", 1e4]]) {
    if (number >= least) return short(number / (unit === "k" ? 1e3 : least)) + SPACE + unit;
  }
  return number < 10 ? short(number) : count(number);
}

/** Milliseconds: 0.3 ms, 12 ms, 1.5 s, 4 min, 3 h 59 min, 2 d. */
export function span(ms) {
  if (ms === null || ms === undefined) return "–";
  if (ms < 1) return ms === 0 ? `0${SPACE}ms` : `${Math.round(ms * 1000)}${SPACE}µs`;
  if (ms < 1000) return short(ms) + SPACE + "ms";
  const units = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]];
  const at = units.findIndex(([, length]) => ms >= length);
  const [unit, length] = units[at];
  const main = Math.floor(ms / length);
  const [lower, lowerLength] = units[at + 1] ?? [];
  if (!lower) return short(ms / 1000) + SPACE + "s";
  const rest = Math.floor((ms % length) / lowerLength);
  return main + SPACE + unit + (rest ? ` ${rest}${SPACE}${lower}` : "");
}

/** A time of day, with its date if that is not today. */
export function moment(ms) {
  if (!ms) return "never";
  const date = new Date(ms);
  const time = date.toLocaleTimeString("en-GB");
  if (date.toDateString() === new Date().toDateString()) return time;
  const month = String(date.getMonth() + 1).padStart(2, "0");
  return `${date.getFullYear()}-${month}-${String(date.getDate()).padStart(2, "0")} ${time}`;
}

/** "10m", "2 h", "90", "1d 12h" as milliseconds; null where it is none of these. */
export function readSpan(text) {
  const lengths = { "": 1000, s: 1000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 };
  const parts = [...text.trim().matchAll(/(\d+(?:\.\d+)?)\s*([a-z]*)\s*/gi)];
  if (!parts.length || parts.map((part) => part[0]).join("") !== text.trim()) return null;
  let total = 0;
  for (const [, number, unit] of parts) {
    const length = lengths[unit.toLowerCase()];
    if (!length) return null;
    total += Number(number) * length;
  }
  return Math.round(total) || null;
}

function short(number, digits) {
  const fraction = digits ?? (number >= 100 || Number.isInteger(number) ? 0 : number >= 10 ? 1 : 2);
  return number.toFixed(fraction).replace(/(\.\d*?)0+$/, "$1").replace(/\.$/, "");
}
