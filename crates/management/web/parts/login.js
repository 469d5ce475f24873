// The login form. The password is sent once and is never stored.

import { h } from "../lib/dom.js";
import { reason } from "../lib/format.js";
import { logIn } from "../lib/session.js";
import { beginSignOn } from "../lib/sign-on.js";
import { input, valuesOf } from "./fields.js";

export class Login extends HTMLElement {
  /**
   * @param {() => void} done @param {{signOn: boolean, password: boolean}} methods
   * @param {string} [note]
   */
  constructor(done, methods, note) {
    super();
    this.methods = methods;
    this.done = done;
    this.note = note;
  }

  connectedCallback() {
    const failure = h("p", { class: "failure", role: "alert" });
    const signOn = h("button", { type: "button", class: "primary" }, "Log in with single sign-on");
    signOn.onclick = () => beginSignOn().catch((error) => failure.replaceChildren(reason(error)));
    const passwordFields = [
      input("Username", "user", { required: true, autocomplete: "username" }),
      input("Password", "password", {
        required: true,
        type: "password",
        autocomplete: "current-password",
      }),
      failure,
      h("button", "primary", "Login"),
    ];
    const form = h(
      "form",
      "card",
      h("img", { src: "web/logo.svg", alt: "", width: 44, height: 44 }),
      h("div", "", h("h1", "", "Log in to Warren"), h("p", "muted", describeNote(this.note))),
      ...(this.methods.signOn ? [signOn] : []),
      ...(this.methods.password ? passwordFields : [failure]),
    );
    form.onsubmit = (event) => {
      event.preventDefault();
      const { user, password } = valuesOf(form);
      logIn(user, password).then(
        () => this.done(),
        (error) => failure.replaceChildren(describeLoginError(reason(error), user)),
      );
    };
    document.title = "Warren";
    this.replaceChildren(form);
    form.querySelector("input")?.focus();
  }
}

/**
 * Adds a remedy to RabbitMQ's "Not management user" error, which the API also returns.
 * @param {string} errorMessage @param {string} user
 */
function describeLoginError(errorMessage, user) {
  if (errorMessage !== "Not management user") return errorMessage;
  return `“${user}” has no tag that grants access to the management UI. An administrator can add the “management” tag under Users, or run “warrenctl user set-tags NAME management”.`;
}

/** @param {string} [note] */
function describeNote(note) {
  if (note !== "Not management user") return note ?? location.host;
  return "Your token has no tag that grants access to the management UI. An administrator can see its scopes with “warrenctl auth explain --token-stdin”.";
}

customElements.define("warren-login", Login);
