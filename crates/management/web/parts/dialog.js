// Modal dialogs for changes, and toasts that report the result. Dialogs are rendered outside the
// view, so that a refresh cannot alter what the user is about to confirm.

/** @import { Fields } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { send } from "../lib/api.js";
import { h, update } from "../lib/dom.js";
import { reason } from "../lib/format.js";
import { TYPING_MS } from "../lib/view.js";
import { changes, valuesOf } from "./fields.js";
import { button } from "./widgets.js";

const TOAST_MS = 6000;

/**
 * @typedef {object} DialogOptions
 * @property {string} title
 * @property {Content} body
 * @property {string} verb
 * @property {boolean} [destroys]
 * @property {boolean} [isRefused] Whether the body explains why the action is not possible.
 * @property {(values: Record<string, string>, edited: Fields) => Promise<string>} act Returns a
 *   status message. `edited` has only the fields that the user has changed.
 * @property {(values: Record<string, string>, edited: Fields) => Promise<Content>} [preview] Runs
 *   on input.
 */

/** @param {DialogOptions} question */
export function openDialog({ title, body, verb, destroys, isRefused, act, preview }) {
  const failure = h("p", { class: "failure", role: "alert" });
  const previewArea = h("div", { class: "preview", "aria-live": "polite" });
  const submit = h("button", destroys ? "primary danger" : "primary", verb);
  submit.disabled = !!isRefused;
  const footer = h(
    "footer",
    "row",
    button("Cancel", () => dialog.close()),
    submit,
  );
  const form = h("form", "", h("h2", "", title), body, preview && previewArea, failure, footer);
  /** @type {HTMLDialogElement} */
  const dialog = h("dialog", { "aria-label": title, onclose: () => dialog.remove() }, form);
  const initial = valuesOf(form);
  const edited = () => changes(initial, valuesOf(form));
  form.onsubmit = async (event) => {
    event.preventDefault();
    const focused = /** @type {HTMLElement} */ (document.activeElement);
    submit.disabled = true;
    try {
      announceChange(await act(valuesOf(form), edited()));
      dialog.close();
    } catch (error) {
      if (dialog.open) failure.textContent = reason(error);
      else toast(reason(error), true);
    }
    submit.disabled = false;
    // Disabling the submit button removed its focus, so restore it.
    if (dialog.open && document.activeElement === document.body) focused.focus();
  };
  if (preview) updatePreviewOnInput(form, previewArea, () => preview(valuesOf(form), edited()));
  document.body.append(dialog);
  dialog.showModal();
  return form;
}

/**
 * @param {HTMLFormElement} form
 * @param {Element} into
 * @param {() => Promise<Content>} preview
 */
function updatePreviewOnInput(form, into, preview) {
  let timer = 0;
  const show = async () => {
    const ownTimer = timer;
    const content = await preview().catch((e) => h("pre", "failure", reason(e)));
    if (ownTimer === timer) update(into, content);
  };
  form.oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(show, TYPING_MS);
  };
  show();
}

/**
 * Returns a button that sends a DELETE request after confirmation.
 * @param {string} verb @param {string} object @param {string} consequence
 * @param {() => string} target @param {string} [next] URL to open afterwards.
 * @param {() => Promise<Node | false>} [warning] Returns further consequences, before the dialog opens.
 */
export function destroyButton(verb, object, consequence, target, next, warning) {
  const act = async () => {
    await send("DELETE", target());
    if (next) location.hash = next;
    return `Done: ${verb.toLowerCase()} ${object}.`;
  };
  const title = `${verb} ${object}?`;
  const open = async () => {
    const body = [h("p", "", consequence), await warning?.()];
    // The button may have been pressed again during the wait.
    if (!document.querySelector("dialog[open]"))
      openDialog({ title, body, verb, destroys: true, act });
  };
  return button(verb, open, "danger");
}

/**
 * Returns a button that runs an action without confirmation.
 * @param {string} label @param {() => Promise<string | undefined>} act
 */
export function actionButton(label, act) {
  return button(label, () =>
    act().then(
      (outcome) => outcome && announceChange(outcome),
      (error) => toast(reason(error), true),
    ),
  );
}

/** @param {string} outcome */
function announceChange(outcome) {
  toast(outcome);
  dispatchEvent(new Event("warren-change"));
}

/** @param {string} text */
function toast(text, hasFailed = false) {
  const note = hasFailed ? h("p", "bad", `Failed: ${text}`) : h("p", "", text);
  document.querySelector(".toasts")?.replaceChildren(note);
  setTimeout(() => note.remove(), TOAST_MS);
}
