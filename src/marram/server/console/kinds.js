// Values with elements: how a hash, a list, a set, a sorted set and a stream are read and changed.
//
//   count     the command that counts its elements
//   page      (key, from, size) => the command that reads a page; from: null, or `next` of the last
//   read      (reply, from, size) => {rows, next}; next: null after the last page
//   complete  (key, rows) => the rows with what takes another request
//   columns   of the table; cells(row, show) => what is in them; show() writes a stored string
//   parts     row => its stored strings, each as [name or null, value], to search and to view
//   id        row => its id, which the search also finds
//   fields    of the form: [name, label, rows of a text area?]; an edit changes the last one
//   edited    row => what that field holds
//   add, edit, remove   => a plan (change.js). None changes the expiry of the key or of a field.

import { html } from "./preact-htm-3.1.1.js";
import { askAll } from "./api.js";
import { span } from "./format.js";

const IS_MEMBER = "That is a member already. Nothing was saved.";
const HAS_CHANGED = "The element was changed or removed meanwhile. Nothing was changed: cancel to see the key as it is now.";
const HAS_MOVED = "The list has moved or changed, so another element may be at this index. " +
  "Nothing was changed: cancel to see the list as it is now.";

export const KINDS = {
  hash: {
    count: "HLEN",
    page: (key, from, size) => ["HSCAN", key, from ?? 0, "COUNT", size],
    read: ([next, flat]) => ({ rows: pairs(flat), next: next === "0" ? null : next }),
    async complete(key, rows) {
      const [ttls] = await askAll([["HPTTL", key, "FIELDS", rows.length, ...rows.map(([name]) => name)]]);
      return rows.map((row, at) => [...row, ttls.error ? null : ttls[at]]);
    },
    columns: [["Field", "code"], ["Value", "code"]],
    cells: ([name, value, ttl], show) => [
      html`${show(name)}${ttl > 0 && html`<small class="expiry">expires in ${span(ttl)}</small>`}`, show(value),
    ],
    parts: ([name, value]) => [[name, value]],
    fields: [["name", "Field"], ["value", "Value", 6]],
    edited: ([, value]) => value,
    add: (key, form) => ({
      checks: [[["HEXISTS", key, form("name")], 0, "That field already exists. Nothing was saved."]],
      commands: [["HSET", key, form("name"), form("value")]],
    }),
    edit: (key, [name, value], text) => ({
      checks: [[["HGET", key, name], value]], commands: [["HSETEX", key, "KEEPTTL", "FIELDS", 1, name, text]],
    }),
    remove: (key, [name, value]) => ({
      checks: [[["HGET", key, name], value, HAS_CHANGED]], commands: [["HDEL", key, name]],
    }),
  },

  list: {
    count: "LLEN",
    page: (key, from, size) => ["LRANGE", key, from ?? 0, (from ?? 0) + size - 1],
    read: (items, from, size) => ({
      rows: items.map((item, at) => [(from ?? 0) + at, item, items.slice(Math.max(0, at - 1), at), items.slice(at + 1, at + 2)]),
      next: items.length < size ? null : (from ?? 0) + size,
    }),
    columns: [["Index", "number"], ["Value", "code"]],
    cells: ([at, value], show) => [at, show(value)],
    parts: ([, value]) => [[null, value]],
    fields: [["value", "Value", 6]],
    edited: ([, value]) => value,
    add: (key, form) => ({ commands: [["RPUSH", key, form("value")]] }),
    edit: (key, row, text) => ({ checks: [isInPlace(key, row)], commands: [["LSET", key, row[0], text]] }),
    remove: (key, row) => {
      const mark = crypto.getRandomValues(new Uint32Array(4)).join("-");  // no other element is this
      return { checks: [isInPlace(key, row)], commands: [["LSET", key, row[0], mark], ["LREM", key, 1, mark]] };
    },
  },

  set: {
    count: "SCARD",
    page: (key, from, size) => ["SSCAN", key, from ?? 0, "COUNT", size],
    read: ([next, members]) => ({
      rows: members.map((member) => [member]), next: next === "0" ? null : next,
    }),
    columns: [["Member", "code"]],
    cells: ([member], show) => [show(member)],
    parts: ([member]) => [[null, member]],
    fields: [["member", "Member", 2]],
    edited: ([member]) => member,
    add: (key, form) => ({
      checks: [[["SISMEMBER", key, form("member")], 0, IS_MEMBER]], commands: [["SADD", key, form("member")]],
    }),
    edit: (key, [member], text) => ({
      checks: [[["SISMEMBER", key, member], 1, HAS_CHANGED], [["SISMEMBER", key, text], 0, IS_MEMBER]],
      // Add first: a set that is empty in between is deleted, and its expiry with it.
      commands: [["SADD", key, text], ["SREM", key, member]],
    }),
    remove: (key, [member]) => ({
      checks: [[["SISMEMBER", key, member], 1, HAS_CHANGED]], commands: [["SREM", key, member]],
    }),
  },

  zset: {
    count: "ZCARD",
    page: (key, from, size) => ["ZRANGE", key, from ?? 0, (from ?? 0) + size - 1, "REV", "WITHSCORES"],
    read: (items, from, size) => ({
      rows: items.map(([member, score], at) => [member, score, (from ?? 0) + at + 1]),
      next: items.length < size ? null : (from ?? 0) + size,
    }),
    columns: [["Rank", "number"], ["Score", "number"], ["Member", "code"]],
    cells: ([member, score, rank], show) => [rank, scoreText(score), show(member)],
    parts: ([member]) => [[null, member]],
    fields: [["member", "Member"], ["score", "Score"]],
    edited: ([, score]) => scoreText(score),
    add: (key, form) => ({
      checks: [[["ZSCORE", key, form("member")], null, IS_MEMBER]],
      commands: [["ZADD", key, form("score"), form("member")]],
    }),
    edit: (key, [member, score], text) => ({
      checks: [[["ZSCORE", key, member], score]], commands: [["ZADD", key, text, member]],
    }),
    remove: (key, [member, score]) => ({
      checks: [[["ZSCORE", key, member], score, HAS_CHANGED]], commands: [["ZREM", key, member]],
    }),
  },

  stream: {
    count: "XLEN",
    page: (key, from, size) => ["XREVRANGE", key, from ?? "+", "-", "COUNT", size],
    read: (entries, from, size) => ({
      rows: entries, next: entries.length < size ? null : `(${entries.at(-1)[0]}`,
    }),
    columns: [["Entry", "code"], ["Fields", "code"]],
    cells: ([id, flat], show) => [id, pairs(flat).map(([name, value]) =>
      html`<span class="pair-of"><i>${show(name)}</i>${show(value)}</span> `)],
    parts: ([, flat]) => pairs(flat),
    id: ([id]) => id,
    fields: [["fields", "Fields, one per line: name=value", 5]],
    add: (key, form) => ({
      commands: [["XADD", key, "*", ...assigned(form("fields"))]],
    }),
    remove: (key, entry) => ({
      checks: [[["XRANGE", key, entry[0], entry[0]], [entry], HAS_CHANGED]], commands: [["XDEL", key, entry[0]]],
    }),
  },
};

/** The check for an element of a list. Its neighbours tell it from an equal element that has moved there. */
function isInPlace(key, [at, value, before, after]) {
  return [["LRANGE", key, at - before.length, at + after.length], [...before, value, ...after], HAS_MOVED];
}

function pairs(flat) {
  return flat.flatMap((item, at) => (at % 2 ? [] : [[item, flat[at + 1]]]));
}

function scoreText(score) {
  return score.double ?? String(score);
}

/** The lines of a form's text that are not empty. */
export function lines(text) {
  return text.split("\n").filter(Boolean);
}

/** "name=value" lines as [name, value, name, value, ...]. */
export function assigned(text) {
  return lines(text).flatMap((line) => {
    const at = line.indexOf("=");
    return at < 0 ? [line, ""] : [line.slice(0, at), line.slice(at + 1)];
  });
}
