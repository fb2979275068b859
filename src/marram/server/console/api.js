// Requests to the server, as the user who is logged in.
//
// Owns the login, which this tab keeps until it is closed, and what a refusal is. Everything here
// is documented in docs/protocols/http.md, and anybody may use it.

import { here } from "./route.js";

const LOGIN = "marram-login";

/** The server said no. status: HTTP's, 0 where nothing answered; code, message, ...: its words. */
export class Refused extends Error {
  constructor(status, error) {
    super(error.message);
    Object.assign(this, error, { status });
  }
}

const listeners = new Set();

/** Call `tell` whenever the server wants a password. */
export function onLoginWanted(tell) {
  listeners.add(tell);
}

/** Log in as this user from now on; null logs out. */
export function logIn(name, password) {
  if (name === null) return sessionStorage.removeItem(LOGIN);
  const bytes = new TextEncoder().encode(`${name}:${password}`);
  sessionStorage.setItem(LOGIN, btoa(String.fromCharCode(...bytes)));
}

/** Whether the user has entered a password. */
export function isLoggedIn() {
  return sessionStorage.getItem(LOGIN) !== null;
}

/** The JSON answer to a request. Throws Refused. */
export async function request(method, path, body) {
  const headers = { "X-Marram-Consistency": "local" };
  const login = sessionStorage.getItem(LOGIN);
  if (login !== null) headers.Authorization = `Basic ${login}`;
  if (body !== undefined) headers["Content-Type"] = "application/json";
  let response, answer;
  try {
    // credentials: the browser shall not ask for a password in a window of its own.
    response = await fetch(path, {
      method, headers, credentials: "omit", cache: "no-store", body: JSON.stringify(body),
    });
    answer = JSON.parse(await response.text(), exactly);
  } catch {
    throw new Refused(0, { code: "silent", message: "The server does not answer." });
  }
  if (response.ok) return answer;
  if (response.status === 401) for (const tell of listeners) tell();
  throw new Refused(response.status, answer.error);
}

/** Run commands in the database that the URL names. Throws Refused. */
function run(body) {
  return request("POST", "/v1/command", { ...body, database: Number(here().params.database ?? 0) });
}

/** One command's reply. Throws Refused. */
export async function ask(...command) {
  return (await run({ command })).reply;
}

/** Several commands' replies, with nothing between them; {error} for one that was refused. */
export async function askAll(commands) {
  return commands.length ? (await run({ commands })).replies : [];
}

/** Change something if what `checks` read is still so: [[command, reply], ...]. Throws Refused. */
export async function change({ checks = [], commands }) {
  const expected = checks.map(([command, reply]) => ({ command, reply }));
  const { replies } = await run({ commands, checks: expected });
  const failed = replies.find((reply) => reply?.error);
  if (failed) throw new Refused(400, failed.error);
  return replies;
}

/** Whole numbers beyond 2**53 stay as they are. */
function exactly(key, value, context) {
  const source = context?.source;
  const isWhole = typeof value === "number" && !Number.isSafeInteger(value) && source;
  return isWhole && /^-?\d+$/.test(source) ? BigInt(source) : value;
}
