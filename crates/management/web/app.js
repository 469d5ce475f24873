// Entry point. Shows the login form or the application shell, depending on the login state.

import { token } from "./lib/api.js";
import { reason } from "./lib/format.js";
import { loadSession } from "./lib/session.js";
import { Login } from "./parts/login.js";
import { Shell } from "./parts/shell.js";

/** @param {string} [note] Shown on the login form as the reason for logging in again. */
async function start(note) {
  if (!token.get()) return document.body.replaceChildren(new Login(start, note));
  try {
    await loadSession();
    document.body.replaceChildren(new Shell());
  } catch (error) {
    if (token.get()) document.body.replaceChildren(new Login(start, reason(error)));
  }
}

document.documentElement.dataset.theme = localStorage.getItem("warren.theme") ?? "auto";
addEventListener("warren-logout", () => start("Your session has ended. Log in again."));
// Another tab has logged in or out.
addEventListener("storage", (event) => event.key === token.key && start());
start();
