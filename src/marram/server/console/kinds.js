// Values with elements: how a hash, a list, a set, a sorted set and a stream are read and changed.
//
//   count     the command that counts its elements
//   page      (key, from) => the command that reads a page; from: null, or what `read` gave as next
//   read      (reply, from) => {rows, next}; next: null after the last page
//   columns   of the table; cells(row) => what is in them
//   fields    of the form: [name, label, rows of a text area?]; the first names the element
//   add, edit, remove   => a plan for change(): what has to be so, and the commands

const PAGE = 200;

export const KINDS = {
  hash: {
    count: "HLEN",
    page: (key, from) => ["HSCAN", key, from ?? 0, "COUNT", PAGE],
    read: ([next, flat]) => ({ rows: pairs(flat), next: next === "0" ? null : next }),
    columns: [["Field", "code"], ["Value", "code"]],
    cells: (row) => row,
    fields: [["name", "Field"], ["value", "Value", 4]],
    values: ([name, value]) => ({ name, value }),
    fixed: ["name"],
    add: (key, form) => ({
      checks: [[["HGET", key, form("name")], null]],
      commands: [["HSET", key, form("name"), form("value")]],
    }),
    edit: (key, [name, value], form) => ({
      checks: [[["HGET", key, name], value]], commands: [["HSET", key, name, form("value")]],
    }),
    remove: (key, [name, value]) => ({
      checks: [[["HGET", key, name], value]], commands: [["HDEL", key, name]],
    }),
  },

  list: {
    count: "LLEN",
    page: (key, from) => ["LRANGE", key, from ?? 0, (from ?? 0) + PAGE - 1],
    read: (items, from) => ({
      rows: items.map((item, at) => [(from ?? 0) + at, item]),
      next: items.length < PAGE ? null : (from ?? 0) + PAGE,
    }),
    columns: [["Index", "number"], ["Value", "code"]],
    cells: (row) => row,
    fields: [["value", "Value", 4]],
    values: ([, value]) => ({ value }),
    add: (key, form) => ({ commands: [["RPUSH", key, form("value")]] }),
    edit: (key, [at, value], form) => ({
      checks: [[["LINDEX", key, at], value]], commands: [["LSET", key, at, form("value")]],
    }),
    remove: (key, [at, value]) => {
      const mark = crypto.getRandomValues(new Uint32Array(4)).join("-");  // no other element is this
      return {
        checks: [[["LINDEX", key, at], value]],
        commands: [["LSET", key, at, mark], ["LREM", key, 1, mark]],
      };
    },
  },

  set: {
    count: "SCARD",
    page: (key, from) => ["SSCAN", key, from ?? 0, "COUNT", PAGE],
    read: ([next, members]) => ({
      rows: members.map((member) => [member]), next: next === "0" ? null : next,
    }),
    columns: [["Member", "code"]],
    cells: (row) => row,
    fields: [["member", "Member", 2]],
    values: ([member]) => ({ member }),
    add: (key, form) => ({
      checks: [[["SISMEMBER", key, form("member")], 0]], commands: [["SADD", key, form("member")]],
    }),
    edit: (key, [member], form) => ({
      checks: [[["SISMEMBER", key, member], 1]],
      commands: [["SREM", key, member], ["SADD", key, form("member")]],
    }),
    remove: (key, [member]) => ({
      checks: [[["SISMEMBER", key, member], 1]], commands: [["SREM", key, member]],
    }),
  },

  zset: {
    count: "ZCARD",
    page: (key, from) => ["ZRANGE", key, from ?? 0, (from ?? 0) + PAGE - 1, "REV", "WITHSCORES"],
    read: (items, from) => ({
      rows: items.map(([member, score], at) => [member, score, (from ?? 0) + at + 1]),
      next: items.length < PAGE ? null : (from ?? 0) + PAGE,
    }),
    columns: [["Rank", "number"], ["Score", "number"], ["Member", "code"]],
    cells: ([member, score, rank]) => [rank, scoreText(score), member],
    fields: [["member", "Member"], ["score", "Score"]],
    values: ([member, score]) => ({ member, score: scoreText(score) }),
    fixed: ["member"],
    add: (key, form) => ({
      checks: [[["ZSCORE", key, form("member")], null]],
      commands: [["ZADD", key, form("score"), form("member")]],
    }),
    edit: (key, [member, score], form) => ({
      checks: [[["ZSCORE", key, member], score]],
      commands: [["ZADD", key, form("score"), member]],
    }),
    remove: (key, [member, score]) => ({
      checks: [[["ZSCORE", key, member], score]], commands: [["ZREM", key, member]],
    }),
  },

  stream: {
    count: "XLEN",
    page: (key, from) => ["XREVRANGE", key, from ?? "+", "-", "COUNT", PAGE],
    read: (entries) => ({
      rows: entries, next: entries.length < PAGE ? null : `(${entries.at(-1)[0]}`,
    }),
    columns: [["Entry", "code"], ["Fields", "code"]],
    cells: ([id, flat]) => [id, pairs(flat)],
    fields: [["fields", "Fields, one per line: name=value", 5]],
    add: (key, form) => ({
      commands: [["XADD", key, "*", ...assigned(form("fields"))]],
    }),
    remove: (key, entry) => ({
      checks: [[["XRANGE", key, entry[0], entry[0]], [entry]]], commands: [["XDEL", key, entry[0]]],
    }),
  },
};

function pairs(flat) {
  return flat.flatMap((item, at) => (at % 2 ? [] : [[item, flat[at + 1]]]));
}

function scoreText(score) {
  return typeof score === "object" ? score.double : String(score);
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
