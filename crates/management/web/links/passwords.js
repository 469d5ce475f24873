// Keeps the passwords of a link's URIs off the screen while the user edits them.

export const MASK = "••••••";

/** The password of the login. The match is greedy, because an imported URI may lack escapes. */
const LOGIN_PASSWORD = /(?<=^[^:]*:\/\/[^:]*:).*(?=@)/s;
/** The password of the client certificate's key. */
const KEY_PASSWORD = /(?<=[?&]password=)[^&]*/g;

/** @param {string} uri */
export const maskPasswords = (uri) => uri.replace(LOGIN_PASSWORD, MASK).replace(KEY_PASSWORD, MASK);

/**
 * Replaces the masks in edited URIs with the stored passwords. Throws if that would send a password
 * to another broker, for another user or without TLS.
 * @param {string[]} edited @param {string[]} stored
 */
export function restorePasswords(edited, stored) {
  const unused = [...stored];
  return edited.map((uri) => {
    if (!uri.includes(MASK[0])) return uri;
    const unchanged = unused.findIndex((old) => maskPasswords(old) === uri);
    if (unchanged >= 0) return unused.splice(unchanged, 1)[0];
    const original = [...unused, ...stored].find((old) => loginOf(old) === loginOf(uri));
    const restore = (/** @type {RegExp} */ pattern) => (/** @type {string} */ text) =>
      text === MASK ? (original?.match(pattern)?.[0] ?? text) : text;
    const restored = uri
      .replace(LOGIN_PASSWORD, restore(LOGIN_PASSWORD))
      .replace(KEY_PASSWORD, restore(KEY_PASSWORD));
    if (!restored.includes(MASK[0])) return restored;
    throw new Error(
      "Enter the whole password again. It is kept only for the same scheme, user, host and port.",
    );
  });
}

/** Returns the scheme, user, host and port. @param {string} uri */
const loginOf = (uri) => maskPasswords(uri).split(/[/?]/, 3).join("/");
