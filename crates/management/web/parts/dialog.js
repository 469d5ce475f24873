// Modal dialogs for changes, and toasts that report the result. Dialogs are rendered outside the
// view, so that a refresh cannot alter what the user is about to confirm.
//
// A dialog whose action can lose something has an `assess` function, and takes no figure from its
// view. That runs when the dialog opens, after each input, and again at the confirmation.

/** @import { Fields } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
/** @import { Impact } from "./confirmation.js" */
import { LostResponse, send } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { reason } from "../lib/format.js";
import { TYPING_MS } from "../lib/view.js";
import { review } from "./confirmation.js";
import { changes, valuesOf } from "./fields.js";
import { button } from "./widgets.js";

const TOAST_MS = 6000;

/**
 * @typedef {object} DialogOptions
 * @property {string} title
 * @property {Content} [body]
 * @property {string} verb
 * @property {boolean} [destroys]
 * @property {boolean} [scrolls] Whether the impact has a box of fixed height, so that the buttons
 *   stay in place while the user types.
 * @property {(values: Record<string, string>, edited: Fields, signal: AbortSignal) =>
 *   Promise<Impact>} [assess] `signal` aborts when the result is no longer needed.
 * @property {(values: Record<string, string>, edited: Fields, impact: Impact) => Promise<string>} act
 *   Returns a status message. `edited` has only the fields that the user has changed.
 */

/** Returns the dialog's form. @param {DialogOptions} options */
export const openDialog = (options) => new Dialog(options).form;

class Dialog {
  #options;
  #element;
  #initial;
  #heading = h("h2");
  #impactArea = h("div", { "aria-live": "polite" }, h("p", "muted", "Checking…"));
  #failure = h("p", { class: "failure", role: "alert" });
  #submit = h("button");
  /** @type {Impact | undefined} */
  #shown;
  /** @type {string | undefined} The change whose caution the user has seen. */
  #cautioned;
  /** Aborts the assessment that is to be shown next. */
  #pending = new AbortController();
  #closed = new AbortController();
  /** Whether the impact on display is known to be that of other values, or there is none yet. */
  #isOutdated = false;
  #isSubmitting = false;

  /** @param {DialogOptions} options */
  constructor(options) {
    const { title, body, assess, scrolls } = options;
    this.#options = options;
    this.#impactArea.className = scrolls ? "preview" : "stack";
    const cancel = button("Cancel", () => this.#element.close());
    const footer = h("footer", "row", cancel, this.#submit);
    this.form = h(
      "form",
      "",
      this.#heading,
      body,
      assess && this.#impactArea,
      this.#failure,
      footer,
    );
    const onclose = () => {
      this.#pending.abort();
      this.#closed.abort();
      this.#element.remove();
    };
    this.#element = h("dialog", { "aria-label": title, onclose }, this.form);
    this.#initial = valuesOf(this.form);
    this.form.onsubmit = (event) => {
      event.preventDefault();
      this.#confirm();
    };
    // The second click of a double click must not answer a question that the first has raised.
    this.#submit.onclick = (event) => event.detail < 2;
    // Typing leaves the button enabled, so that Enter works at once.
    this.form.oninput = (event) => this.#reassess(event instanceof InputEvent ? TYPING_MS : 0);
    this.#reassess(0);
    // An action that loads before it opens its dialog may have been started twice.
    document.querySelector("dialog")?.close();
    document.body.append(this.#element);
    this.#element.showModal();
  }

  /** @param {number} delayMs Without a delay, the button is disabled until the result is shown. */
  #reassess(delayMs) {
    this.#pending.abort();
    this.#pending = new AbortController();
    const { signal } = this.#pending;
    this.#isOutdated ||= !!this.#options.assess && delayMs === 0;
    this.#drawControls();
    setTimeout(async () => {
      if (signal.aborted) return;
      const impact = await this.#assess(valuesOf(this.form), signal);
      if (!signal.aborted) this.#show(impact);
    }, delayMs);
  }

  /** @param {Record<string, string>} values @param {AbortSignal} signal @returns {Promise<Impact>} */
  async #assess(values, signal) {
    try {
      const edited = changes(this.#initial, values);
      return (await this.#options.assess?.(values, edited, signal)) ?? { content: false };
    } catch (error) {
      return { content: h("pre", "failure", reason(error)), error };
    }
  }

  /** @param {Impact} impact */
  #show(impact) {
    [this.#shown, this.#isOutdated] = [impact, false];
    update(this.#impactArea, impact.content);
    this.#drawControls();
  }

  #drawControls() {
    const { title, verb, destroys } = this.#options;
    const shown = this.#shown;
    this.#heading.textContent = shown?.title ?? title;
    this.#submit.textContent = shown?.dangerousVerb ?? verb;
    this.#submit.className = destroys || shown?.dangerousVerb ? "primary danger" : "primary";
    this.#submit.disabled = this.#isSubmitting || this.#isOutdated || !!shown?.isRefused;
  }

  async #confirm() {
    const focused = /** @type {HTMLElement} */ (document.activeElement);
    const values = valuesOf(this.form);
    this.#pending.abort();
    this.#isSubmitting = true;
    this.#drawControls();
    try {
      const impact = await this.#review(values);
      if (impact) await this.#act(values, impact);
    } catch (error) {
      this.#failure.textContent = reason(error);
    }
    this.#isSubmitting = false;
    this.#drawControls();
    // Disabling the submit button removed its focus, so restore it.
    if (this.#element.open && document.activeElement === document.body) focused.focus();
  }

  /** Returns the present impact if the user has confirmed it. @param {Record<string, string>} values */
  async #review(values) {
    const assess = () => this.#assess(values, this.#closed.signal);
    const { impact, objection } = await review(this.#shown, this.#cautioned, assess);
    // The user may have cancelled during the review.
    if (!this.#element.open) return undefined;
    this.#show(impact);
    this.#cautioned = impact.caution?.change;
    const question =
      objection && `${objection}. Press ${this.#submit.textContent} again to confirm.`;
    this.#failure.textContent = question ?? "";
    return objection || impact.isRefused ? undefined : impact;
  }

  /** @param {Record<string, string>} values @param {Impact} impact */
  async #act(values, impact) {
    try {
      const status = await this.#options.act(values, changes(this.#initial, values), impact);
      toast(impact.outcome ? `${status} ${impact.outcome}` : status);
      addEventListener("click", ignoreRepeatedClick, { capture: true, once: true });
      this.#element.close();
    } catch (error) {
      if (this.#element.open) {
        this.#failure.textContent = describeFailure(error);
        this.#reassess(TYPING_MS);
      } else toastFailure(error);
    }
    announceChange();
  }
}

/**
 * The second click of a double click must not press the button that the first has uncovered.
 * @param {MouseEvent} event
 */
function ignoreRepeatedClick(event) {
  if (event.detail < 2) return;
  event.stopPropagation();
  event.preventDefault();
}

/**
 * Returns a button that sends a DELETE request after confirmation.
 * @param {object} options
 * @param {string} options.verb
 * @param {string} options.object
 * @param {() => string} options.target
 * @param {string} [options.consequence] The part of the impact that has no figures.
 * @param {() => Promise<Impact>} [options.assess]
 * @param {string} [options.next] URL to open afterwards.
 */
export function destroyButton({ verb, object, target, consequence, assess, next }) {
  const act = async () => {
    await send("DELETE", target());
    if (next) location.hash = next;
    return `Done: ${verb.toLowerCase()} ${object}.`;
  };
  const open = () => {
    const body = !!consequence && h("p", "", consequence);
    openDialog({ title: `${verb} ${object}?`, body, verb, destroys: true, assess, act });
  };
  return button(verb, open, "danger");
}

/**
 * Returns a button that runs an action without confirmation.
 * @param {string} label @param {() => Promise<string | undefined>} act Returns a status message if
 *   it has changed something.
 */
export function actionButton(label, act) {
  return button(label, async () => {
    try {
      const status = await act();
      if (!status) return;
      toast(status);
    } catch (error) {
      toastFailure(error);
    }
    announceChange();
  });
}

/** Makes the views reload. A failed action needs that too, because it may have had effects. */
export function announceChange() {
  dispatchEvent(new Event("warren-change"));
}

/** @param {unknown} error */
function describeFailure(error) {
  if (!(error instanceof LostResponse)) return reason(error);
  return `${reason(error)} The outcome is unknown: check it before you try again.`;
}

/** @param {unknown} error */
function toastFailure(error) {
  toast(error instanceof LostResponse ? describeFailure(error) : `Failed: ${reason(error)}`, "bad");
}

/** @param {string} text */
function toast(text, tone = "") {
  const note = h("p", tone, text);
  document.querySelector(".toasts")?.replaceChildren(note);
  setTimeout(() => note.remove(), TOAST_MS);
}
