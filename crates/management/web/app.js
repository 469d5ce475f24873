// Entry point. Shows the login form or the application shell, depending on the login state.

import { token } from "./lib/api.js";
import { reason } from "./lib/format.js";
import { loadSession } from "./lib/session.js";
import { completeSignOn, isSignedOn, loginMethods } from "./lib/sign-on.js";
import { Login } from "./parts/login.js";
import { Shell } from "./parts/shell.js";

/** Counts the requests to show a page, so that a slow one does not replace a later one. */
let latest = 0;

/** @param {string} [note] Shown on the login form as the reason for logging in again. */
async function start(note) {
  if (!token.get()) return showLogin(note);
  const wasSignedOn = isSignedOn();
  try {
    await loadSession();
    latest += 1;
    document.body.replaceChildren(new Shell());
  } catch (error) {
    // The node says why it refuses a provider's token.
    if (token.get() || wasSignedOn) await showLogin(reason(error));
  }
}

/** @param {string} [note] */
async function showLogin(note) {
  const request = ++latest;
  const methods = await loginMethods();
  if (request === latest) document.body.replaceChildren(new Login(start, methods, note));
}

document.documentElement.dataset.theme = localStorage.getItem("warren.theme") ?? "auto";
addEventListener("warren-logout", () => start("Your session has ended. Log in again."));
// Another tab has logged in or out, as opposed to renewing its token.
addEventListener("storage", (event) => {
  const isRenewal = event.oldValue && event.newValue && isSignedOn();
  if (event.key === token.key && !isRenewal) start();
});
completeSignOn().then(
  () => start(),
  (error) => start(reason(error)),
);
