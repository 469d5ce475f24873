// Single sign-on at an identity provider. The node builds the requests and keeps nothing, so this
// module holds the state between the steps, and renews the access token before it expires.

import { ApiError, token } from "./api.js";

/** @typedef {{refresh_token: string | null, logout_url: string | null, renewAt: number | null}} Login */

const UI_URL = new URL(".", location.href).href;
const [PENDING_KEY, LOGIN_KEY] = [`${token.key}.pending`, `${token.key}.sign-on`];
/** The share of its lifetime after which an access token is renewed. */
const RENEW_AFTER = 0.75;

/** @returns {Login | null} */
const currentLogin = () => JSON.parse(localStorage.getItem(LOGIN_KEY) ?? "null");

/** Calls a route that needs no token. @param {string} target @param {object} [body] */
async function call(target, body) {
  const response = await fetch(`api/${target}`, {
    method: body ? "POST" : "GET",
    body: body && JSON.stringify({ ui_url: UI_URL, ...body }),
    headers: { "x-requested-with": "warren" },
    signal: AbortSignal.timeout(20_000),
  });
  const result = await response.json();
  if (!response.ok) throw new ApiError(response.status, result.reason);
  return result;
}

/** Returns the ways to log in that the node offers. */
export async function loginMethods() {
  const settings = await call("auth").catch(() => ({}));
  return { signOn: Boolean(settings.oauth_enabled), password: !settings.oauth_disable_basic_auth };
}

/** Sends the browser to the provider. */
export async function beginSignOn() {
  const { url, state, verifier } = await call("auth/sso/authorize", {});
  sessionStorage.setItem(PENDING_KEY, JSON.stringify({ state, verifier, hash: location.hash }));
  location.assign(url);
}

/** Completes the login if the provider has just sent the browser back. */
export async function completeSignOn() {
  const response = new URLSearchParams(location.search);
  if (!response.has("state")) return;
  const pending = JSON.parse(sessionStorage.getItem(PENDING_KEY) ?? "null");
  sessionStorage.removeItem(PENDING_KEY);
  history.replaceState(null, "", UI_URL + (pending?.hash ?? ""));
  // Otherwise another site could log this browser in as a user of its choice.
  if (response.get("state") !== pending?.state) {
    throw new Error("This login was not started in this tab. Log in again.");
  }
  const refusal = response.get("error_description") ?? response.get("error");
  if (refusal) throw new Error(`The identity provider refused the login: ${refusal}`);
  await redeem({ code: response.get("code"), verifier: pending.verifier });
}

/** Returns the page that ends the session at the provider, if the user logged in there. */
export const providerLogoutUrl = () => currentLogin()?.logout_url;
export const isSignedOn = () => currentLogin() !== null;

/** @param {object} grant @param {Login} [previous] */
async function redeem(grant, previous) {
  const tokens = await call("auth/sso/token", grant);
  // The user has logged out in the meantime.
  if (previous && !isSignedOn()) return;
  /** @type {Login} */
  const login = {
    refresh_token: tokens.refresh_token ?? previous?.refresh_token ?? null,
    logout_url: previous?.logout_url ?? tokens.logout_url,
    renewAt: tokens.expires_in && Date.now() + tokens.expires_in * 1000 * RENEW_AFTER,
  };
  localStorage.setItem(LOGIN_KEY, JSON.stringify(login));
  token.set(tokens.access_token);
}

/** Returns the login if it is due for renewal. */
function dueLogin() {
  const login = currentLogin();
  return login?.refresh_token && login.renewAt && Date.now() >= login.renewAt ? login : undefined;
}

async function renew() {
  // Another request or tab may have renewed it during the wait.
  const login = dueLogin();
  if (!login) return;
  // After a failure the token may still be valid. If not, the next request ends the session.
  await redeem({ refresh_token: login.refresh_token }, login).catch(console.warn);
}

/** @type {Promise<void> | undefined} */
let renewal;

token.keepFresh = async () => {
  if (!dueLogin()) return;
  // A provider may accept each refresh token only once, so tabs take turns. Browsers offer locks
  // only on secure pages.
  renewal ??= (async () => {
    await (navigator.locks ? navigator.locks.request(LOGIN_KEY, renew) : renew());
    renewal = undefined;
  })();
  await renewal;
};
addEventListener("warren-logout", () => localStorage.removeItem(LOGIN_KEY));
