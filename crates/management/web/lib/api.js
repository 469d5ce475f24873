// HTTP client for the node that served the UI. URLs are relative, so that the UI works behind a
// proxy that adds a path prefix.

import { withControls } from "./advice.js";
import { parseExactly } from "./values.js";

/** @typedef {Record<string, string | number | boolean | string[] | null | undefined>} Query */

/** Longer than the node's own timeouts, which are 15 s, or 120 s for definitions. */
const [TIMEOUT_MS, DEFINITIONS_TIMEOUT_MS] = [20_000, 130_000];

export const token = {
  // Clusters under different path prefixes of one site must not share a token.
  key: `warren.token${location.pathname.replace(/\/$/, "")}`,
  get: () => localStorage.getItem(token.key),
  set: (/** @type {string} */ value) => localStorage.setItem(token.key, value),
  /** Renews the token if it is about to expire. Single sign-on replaces this. */
  keepFresh: () => Promise.resolve(),
  drop() {
    if (!token.get()) return;
    localStorage.removeItem(token.key);
    dispatchEvent(new Event("warren-logout"));
  },
};

/**
 * Whether a name can be used as a URL path segment. Browsers resolve `.` and `..` even when they
 * are escaped, so the request would reach a different object.
 * @param {string} name
 */
export const isAddressable = (name) => !["", ".", ".."].includes(name);

/** An HTTP response with an error status. */
export class ApiError extends Error {
  /** @param {number} status @param {string} reason */
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

/** The response to a request other than GET did not arrive, so the request may have had effects. */
export class LostResponse extends Error {}

/** @param {string} method */
const unanswered = (method) =>
  new (method === "GET" ? Error : LostResponse)("The node is not responding.");

/**
 * Template tag that percent-encodes each name: path`queues/${vhost}/${name}`.
 * @param {TemplateStringsArray} parts @param {string[]} names
 */
export function path(parts, ...names) {
  const bad = names.find((name) => !isAddressable(name));
  if (bad !== undefined) throw new Error(`The name “${bad}” cannot be used in a URL.`);
  return String.raw({ raw: parts }, ...names.map(encodeURIComponent));
}

/** @param {Query} query */
export function search(query) {
  const all = new URLSearchParams();
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values ?? []].flat()) all.append(name, String(value));
  }
  return all.size ? `?${all}` : "";
}

/**
 * @param {string} method @param {string} target
 * @param {object} [body] @param {Record<string, string>} [headers]
 * @returns {Promise<Response>}
 */
export async function send(method, target, body, headers) {
  const content = body instanceof File ? await readFile(body) : JSON.stringify(body);
  await token.keepFresh();
  const sentToken = token.get();
  const timeoutMs = target.startsWith("definitions") ? DEFINITIONS_TIMEOUT_MS : TIMEOUT_MS;
  const response = await fetch(`api/${target}`, {
    method,
    body: content,
    headers: { authorization: `Bearer ${sentToken}`, "x-requested-with": "warren", ...headers },
    cache: "no-store",
    signal: AbortSignal.timeout(timeoutMs),
  }).catch(() => {
    throw unanswered(method);
  });
  if (response.ok) return response;
  // 401 means either a missing permission or an ended session. Check the session to find out.
  if (response.status === 401 && sentToken === token.get()) {
    if (target !== "session") await send("GET", "session");
    else if (method !== "POST") token.drop();
  }
  const errorBody = await response.json().catch(() => ({}));
  // A proxy reports in this way that it has lost the node's response.
  if (method !== "GET" && [502, 504].includes(response.status)) throw unanswered(method);
  throw new ApiError(
    response.status,
    withControls(errorBody.reason ?? `Request failed with HTTP status ${response.status}.`),
  );
}

/** Browsers refuse to read a file that has changed since the user chose it. @param {File} file */
function readFile(file) {
  return file.arrayBuffer().catch(() => {
    throw new Error(`“${file.name}” has changed or is no longer readable. Choose the file again.`);
  });
}

/** @template T @param {string} target @param {Query} query @returns {Promise<T>} */
export const get = (target, query = {}) => request("GET", target + search(query));

/** @param {string} target */
export async function exists(target) {
  try {
    await get(target);
    return true;
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return false;
    throw error;
  }
}

/** @template T @param {string} target @param {object} body @returns {Promise<T>} */
export const post = (target, body = {}) => request("POST", target, body);

/**
 * Returns the parsed response.
 * @template T @param {string} method @param {string} target @param {object} [body]
 * @returns {Promise<T>}
 */
export async function request(method, target, body) {
  const response = await send(method, target, body);
  const text = await response.text().catch(() => {
    throw unanswered(method);
  });
  return parseExactly(text);
}

/**
 * Saves an object and returns a status message, which lists any settings that the node stores but
 * ignores.
 * @param {string} target @param {object} body
 */
export async function put(target, body) {
  return savedStatus(await send("PUT", target, body));
}

/** Returns the status message for a change. @param {Response} response */
export function savedStatus(response) {
  const ignored = response.headers.get("warren-without-effect");
  const names = ignored?.split(",").map(decodeURIComponent).join(", ");
  return names ? `Saved, but these settings have no effect: ${names}` : "Saved.";
}
