// Finds keys, in the order of their bytes, in all shards.
//
// What the user types is a prefix. If it has a *, it is a pattern as in SCAN's MATCH.

import { ask, askAll, shards } from "./api.js";
import { after, binaryOf, bytesOf, prefixStop, wireOf } from "./bytes.js";

export const PAGE = 250;
const COUNT_MAX = 10_000;  // keys that one SCAN examines
const GROUPS_MAX = 14;

/** The prefix that a search text stands for; null if it is a pattern that says more. */
export function prefixOf(text) {
  const binary = binaryOf(text);
  if (!binary.includes("*")) return text;
  const literal = /^((?:[^*?[\\]|\\[^])*)\*$/.exec(binary)?.[1];
  return literal === undefined ? null : ofBinary(literal.replace(/\\([^])/g, "$1"));
}

/** The search text for the keys that begin with a prefix. */
export function textOf(prefix) {
  return binaryOf(prefix).includes("*") ? patternOf(prefix) : prefix;
}

/** Yields lists of {key, type, ttl, readAt}, which may be empty. onError: a shard's keys are missing. */
export async function* findKeys(text, type, onError) {
  let sources = (await shards()).map((shard) => ({ pages: pagesOf(shard, text, type), rows: [] }));
  while (sources.length) {
    await Promise.all(sources.filter((source) => !source.rows.length).map(async (source) => {
      source.rows = (await source.pages.next().catch(onError))?.value;
    }));
    sources = sources.filter((source) => source.rows);
    // A key can be listed once no shard can have an earlier one.
    const [bound] = sources.map((source) => source.rows.at(-1)?.order ?? "").sort();
    const ready = sources.flatMap((source) =>
      source.rows.splice(0, source.rows.findLastIndex((row) => row.order <= bound) + 1));
    yield ready.sort((one, other) => (one.order < other.order ? -1 : 1));
  }
}

async function* pagesOf(shard, text, type) {
  const prefix = prefixOf(text);
  const pages = prefix !== null && !type ? range(shard, prefix)
    : matches(shard, prefix === null ? text : patternOf(prefix), type);
  for await (const keys of pages) {
    const about = await askAll(keys.flatMap((key) => [["TYPE", key], ["PTTL", key]]), shard);
    const known = about.map((reply) => (reply.error ? null : reply));
    const readAt = Date.now();
    yield keys.map((key, at) => ({ key, readAt, order: binaryOf(key), type: known[2 * at], ttl: known[2 * at + 1] }));
  }
}

async function* range(shard, prefix) {
  for (let keys, start = prefix; (keys = await keysFrom(shard, start, prefix, PAGE)).length;) {
    yield keys;
    start = after(keys.at(-1));
  }
}

async function* matches(shard, pattern, type) {
  let cursor = "0", keys, count = PAGE;
  do {
    const command = ["SCAN", cursor, "MATCH", pattern, "COUNT", count, ...(type ? ["TYPE", type] : [])];
    [cursor, keys] = await ask(command, shard);
    count = keys.length < PAGE / 4 ? Math.min(COUNT_MAX, 4 * count) : PAGE;
    yield keys;
  } while (cursor !== "0");
}

/** The longer prefixes, up to the next : or /, of the keys that begin with a prefix. */
export async function findGroups(prefix, isOver) {
  const found = await Promise.all((await shards()).map((shard) => groupsOf(shard, prefix, isOver).catch(() => [])));
  return [...new Set(found.flat())].sort().slice(0, GROUPS_MAX).map(ofBinary);
}

/** The prefix without its last group. */
export function parentOf(prefix) {
  return ofBinary(/^[^]*[:\/](?=[^])|/.exec(binaryOf(prefix))[0]);
}

/** Asks for one key behind each group found, so the number of keys does not matter. */
async function groupsOf(shard, prefix, isOver) {
  const found = [], size = bytesOf(prefix).length;
  let start = prefix, alone = 0;
  while (found.length < GROUPS_MAX && alone < 8 && !isOver()) {
    const [key] = await keysFrom(shard, start, prefix, 1);
    if (key === undefined) break;
    const length = binaryOf(key).slice(size).search(/[:\/]/) + 1;
    if (length) found.push(binaryOf(key).slice(0, size + length));
    alone = length ? 0 : alone + 1;
    start = length ? prefixStop(ofBinary(found.at(-1))) : after(key);
  }
  return found;
}

function keysFrom(shard, start, prefix, limit) {
  return ask(["SCANRANGE", start, prefixStop(prefix), "LIMIT", limit, "KEYS"], shard);
}

function patternOf(prefix) {
  return ofBinary(`${binaryOf(prefix).replace(/[*?[\\]/g, "\\$&")}*`);
}

function ofBinary(binary) {
  return wireOf(bytesOf({ base64: btoa(binary) }));
}
