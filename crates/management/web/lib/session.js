// The user, its rights, and the virtual host that it looks at.

/** @import { AllowedNames, Session } from "../api.js" */
import { get, path, send, token } from "./api.js";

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
  // The browser forgets the token even if the node cannot be told.
  await send("DELETE", "session").catch(console.warn);
  token.drop();
}

/** @param {string} tag An administrator has the rights of all tags. */
export function has(tag) {
  return session.tags.includes(tag) || session.tags.includes("administrator");
}

/** @param {string} vhost @param {string[]} names @returns {Promise<AllowedNames>} */
export function permitted(vhost, names) {
  return get(path`session/permissions/${vhost}`, { name: [...new Set(names)] });
}

export const vhosts = () => session.vhosts.map(({ name }) => name);
export const vhostsToDeclareIn = () => session.vhosts.filter((v) => v.declares).map((v) => v.name);

/** The chosen virtual host; none stands for all. */
export const scope = {
  get: () => vhosts().find((name) => name === sessionStorage.getItem("warren.vhost")),
  set: (/** @type {string} */ name) => sessionStorage.setItem("warren.vhost", name),
  /** Whether rows have to say which virtual host they are of. */
  isMixed: () => !scope.get() && session.vhosts.length !== 1,
  /** @param {string} list The path of a list over all virtual hosts. */
  narrow(list) {
    const vhost = scope.get();
    if (!vhost) return list;
    const isOfClients = list === "connections" || list === "channels";
    return isOfClients ? path`vhosts/${vhost}/${list}` : path`${list}/${vhost}`;
  },
};
