// The logged-in user, their permissions and the selected virtual host.

/** @import { AllowedNames, Session } from "../api.js" */
import { get, path, send, token } from "./api.js";
import { isSignedOn, providerLogoutUrl } from "./sign-on.js";

/** @type {Session} */
export const session = { name: "", tags: [], node: "", cluster_name: "", vhosts: [] };

export async function loadSession() {
  Object.assign(session, await get("session"));
}

/** @param {string} user @param {string} password */
export async function logIn(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  const authorization = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  token.set((await (await send("POST", "session", {}, { authorization })).json()).token);
}

export async function logOut() {
  const providerUrl = providerLogoutUrl();
  // Drop the token locally even if the request fails. Only the node's own tokens can be revoked.
  if (!isSignedOn()) await send("DELETE", "session").catch(console.warn);
  token.drop();
  if (providerUrl) location.assign(providerUrl);
}

/**
 * Whether the user has a tag. The administrator tag implies all others.
 * @param {string} tag
 */
export function has(tag) {
  return session.tags.includes(tag) || session.tags.includes("administrator");
}

/** @param {string} vhost @param {string[]} names @returns {Promise<AllowedNames>} */
export function permitted(vhost, names) {
  return get(path`session/permissions/${vhost}`, { name: [...new Set(names)] });
}

export const vhosts = () => session.vhosts.map(({ name }) => name);
export const vhostsToDeclareIn = () => session.vhosts.filter((v) => v.declares).map((v) => v.name);

/** The selected virtual host; `undefined` means all virtual hosts. */
export const scope = {
  get: () => vhosts().find((name) => name === sessionStorage.getItem("warren.vhost")),
  set: (/** @type {string} */ name) => sessionStorage.setItem("warren.vhost", name),
  /** Whether tables need a virtual host column. */
  isMixed: () => !scope.get() && session.vhosts.length !== 1,
  /**
   * Restricts the API path of a cluster-wide list to the selected virtual host.
   * @param {string} list
   */
  narrow(list) {
    const vhost = scope.get();
    if (!vhost) return list;
    const isOfClients = list === "connections" || list === "channels";
    return isOfClients ? path`vhosts/${vhost}/${list}` : path`${list}/${vhost}`;
  },
};
