// The login form. The password is sent once, and is kept nowhere.

import { h } from "../lib/dom.js";
import { reason } from "../lib/format.js";
import { logIn } from "../lib/session.js";
import { input, valuesOf } from "./fields.js";

export class Login extends HTMLElement {
  /** @param {() => void} done @param {string} [note] */
  constructor(done, note) {
    super();
    this.done = done;
    this.note = note;
  }

  connectedCallback() {
    const failure = h("p", { class: "failure", role: "alert" });
    const form = h(
      "form",
      "card",
      h("img", { src: "web/logo.svg", alt: "", width: 44, height: 44 }),
      h("div", "", h("h1", "", "Log in to Warren"), h("p", "muted", this.note ?? location.host)),
      input("User", "user", { required: true, autocomplete: "username" }),
      input("Password", "password", {
        required: true,
        type: "password",
        autocomplete: "current-password",
      }),
      failure,
      h("button", "primary", "Log in"),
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

/** @param {string} errorMessage The API has RabbitMQ's words. @param {string} user */
function describeLoginError(errorMessage, user) {
  if (errorMessage !== "Not management user") return errorMessage;
  return `“${user}” has no tag that opens this page. An administrator can add “management” under Users, or run “warrenctl user set-tags NAME management”.`;
}

customElements.define("warren-login", Login);
