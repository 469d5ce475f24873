// Requests to the node that served the page. Addresses are relative, for proxies that add a prefix.

/** @typedef {Record<string, string | number | boolean | string[] | null | undefined>} Query */

/** The node gives up after 15 s, and after 120 s for definitions. */
const [TIMEOUT_MS, DEFINITIONS_TIMEOUT_MS] = [20_000, 130_000];

export const token = {
  key: "warren.token",
  get: () => localStorage.getItem(token.key),
  set: (/** @type {string} */ value) => localStorage.setItem(token.key, value),
  drop() {
    if (!token.get()) return;
    localStorage.removeItem(token.key);
    dispatchEvent(new Event("warren-logout"));
  },
};

/**
 * Browsers resolve dots even if they are escaped, and the request would hit another object.
 * @param {string} name
 */
export const isAddressable = (name) => !["", ".", ".."].includes(name);

/** An answer other than success. */
export class ApiError extends Error {
  /** @param {number} status @param {string} reason */
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

/**
 * A path whose names are escaped: path`queues/${vhost}/${name}`.
 * @param {TemplateStringsArray} parts @param {string[]} names
 */
export function path(parts, ...names) {
  const bad = names.find((name) => !isAddressable(name));
  if (bad !== undefined) throw new Error(`A browser cannot address the name “${bad}”.`);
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
  const sentToken = token.get();
  const timeoutMs = target.startsWith("definitions") ? DEFINITIONS_TIMEOUT_MS : TIMEOUT_MS;
  const response = await fetch(`api/${target}`, {
    method,
    body: body instanceof Blob ? body : JSON.stringify(body),
    headers: { authorization: `Bearer ${sentToken}`, "x-requested-with": "warren", ...headers },
    cache: "no-store",
    signal: AbortSignal.timeout(timeoutMs),
  }).catch(() => {
    throw new Error("The node does not answer.");
  });
  if (response.ok) return response;
  // A missing permission has the same status as a login that has ended.
  if (response.status === 401 && sentToken === token.get()) {
    if (target !== "session") await send("GET", "session");
    else if (method !== "POST") token.drop();
  }
  const errorBody = await response.json().catch(() => ({}));
  throw new ApiError(response.status, errorBody.reason ?? `The answer was ${response.status}.`);
}

/** @template T @param {string} target @param {Query} query @returns {Promise<T>} */
export async function get(target, query = {}) {
  return (await send("GET", target + search(query))).json();
}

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
export async function post(target, body = {}) {
  return (await send("POST", target, body)).json();
}

/**
 * Saves an object, and words the outcome with whatever the node keeps without an effect.
 * @param {string} target @param {object} body
 */
export async function put(target, body) {
  const ignored = (await send("PUT", target, body)).headers.get("warren-without-effect");
  const names = ignored?.split(",").map(decodeURIComponent).join(", ");
  return names ? `Saved, but without effect: ${names}` : "Saved.";
}

/**
 * Parses JSON and keeps the digits of 64-bit numbers, where the browser can: ids in headers.
 * @param {string} text
 */
export function parseExactly(text) {
  /** @type {(key: string, value: unknown, context?: {source: string}) => unknown} */
  const keep = (_, value, context) => {
    const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
    return isRounded && context ? Reflect.get(JSON, "rawJSON")(context.source) : value;
  };
  return JSON.parse(text, keep);
}
