// JSON with its lines indented. Only the blanks between tokens change: a number keeps its digits, a
// string its escapes, and an object its order and its duplicate names.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s"[\]{},:]+/g;
const DEPTH_MAX = 200;

/** The indented text; null if it is not a JSON object or array, or is nested too deeply. */
export function indentedJson(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let lines = "", depth = 0;
  const newLine = (step) => `\n${"  ".repeat(depth += step)}`;
  for (const [token] of text.matchAll(TOKEN)) {
    if (token === "{" || token === "[") lines += token + newLine(1);
    else if (token === "}" || token === "]") lines += newLine(-1) + token;
    else if (token === ",") lines += token + newLine(0);
    else lines += token === ":" ? ": " : token;
    if (depth > DEPTH_MAX) return null;
  }
  return lines;
}

/** Why an edit has broken a JSON object, array or string; null if it has not. A number may be any text. */
export function brokenJson(before, after) {
  return /^\s*[[{"]/.test(before) && !jsonError(before) ? jsonError(after) : null;
}

function jsonError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}
