// The routing history of a queue or an exchange, with undo. Administrators see all changes, and
// other users their own.

/** @import { ChangedObject, RoutingChange, RoutingHistory, RoutingUndo } from "../api.js" */
/** @import { Impact } from "./confirmation.js" */
import { get, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, reason } from "../lib/format.js";
import { has } from "../lib/session.js";
import { openDialog } from "./dialog.js";
import { overwriteImpact } from "./losses.js";
import { button, card, empty, pairs } from "./widgets.js";

const PAGE_SIZE = 20;
/** The number of objects that a row or a dialog lists. */
const OBJECTS_MAX = 5;

/** Loads in the background, because the node may have to search its whole history. */
export class ObjectHistory {
  /** @type {RoutingHistory | undefined} */
  #page;
  /** @type {number | undefined} The cursor of the page, unless it is the first. */
  #before;
  #failure = "";
  #isLoading = false;
  #isStale = false;

  /** @param {HTMLElement & {names: string[], draw(): void}} view @param {"queue" | "exchange"} kind */
  constructor(view, kind) {
    this.view = view;
    this.kind = kind;
  }

  async reload() {
    this.#isStale = true;
    if (this.#isLoading) return;
    this.#isLoading = true;
    while (this.#isStale) {
      this.#isStale = false;
      try {
        const before = this.#before;
        const page = await this.#load();
        if (before === this.#before) [this.#page, this.#failure] = [page, ""];
      } catch (error) {
        this.#failure = reason(error);
      }
      if (this.view.isConnected) this.view.draw();
    }
    this.#isLoading = false;
  }

  /** Repeats the search only if one of the changes since the last one matches. */
  async #load() {
    const [[vhost, name], page] = [this.view.names, this.#page];
    const query = { vhost, [this.kind]: name, before: this.#before };
    if (page) {
      const since = (page.newest_id ?? 0) + 1;
      /** @type {RoutingHistory} */
      const { changes, newest_id } = await get("routing/history", { ...query, since, limit: 1 });
      if (!changes.length) return { ...page, newest_id };
    }
    /** @type {RoutingHistory} */
    const loaded = await get("routing/history", { ...query, limit: PAGE_SIZE });
    return loaded;
  }

  /** @param {number} [before] */
  #turnTo(before) {
    [this.#before, this.#page] = [before, undefined];
    this.reload();
  }

  card() {
    const [title, none] = has("administrator")
      ? ["History", "No recorded changes."]
      : ["Your changes", "You have made no recorded changes."];
    const page = this.#page;
    if (this.#failure || !page) return card(title, empty(this.#failure || "Searching…"));
    const older = page.next_before;
    const items = page.changes.map((change) => item(change, this.kind));
    const rows = items.length ? h("ol", "changes", items) : empty(none);
    return card(
      title,
      [rows, page.truncated && empty(`Changes before #${page.oldest_id} are no longer kept.`)],
      !!this.#before && button("Newest changes", () => this.#turnTo()),
      !!older && button("Older changes", () => this.#turnTo(older)),
    );
  }
}

/** @param {RoutingChange} change @param {string} kind */
function item(change, kind) {
  const { id, time, action, user, summary } = change;
  return h(
    "li",
    "",
    h("div", "", action, h("small", "", `#${id}, ${new Date(time).toLocaleString()}`)),
    h("div", "", user ?? "The broker", h("small", "", circumstances(change))),
    summary ? h("div", "", summarized(kind)) : effects(change),
    mayUndo(change) && button("Undo", () => undo(id)),
  );
}

/** @param {RoutingChange} change */
const circumstances = ({ user, via, peer, cause, undoes }) =>
  [user && via, peer, cause, undoes && `undoes #${undoes}`].filter(Boolean).join(", ");

/** @param {string} kind */
const summarized = (kind) => `Too large to keep. It may have included this ${kind}.`;

/** An undo never deletes a queue or a virtual host. @param {RoutingChange} change */
const mayUndo = ({ action, summary, objects }) =>
  !summary &&
  !action.startsWith("vhost.") &&
  !objects.some(({ kind, before }) => kind === "queue" && !before);

/** @param {RoutingChange | RoutingUndo} change */
function effects({ objects, more_objects }) {
  const more = objects.slice(OBJECTS_MAX).length + more_objects;
  const rest = more > 0 && h("small", "", `and ${number(more)} more`);
  return h("div", "", objects.slice(0, OBJECTS_MAX).map(effect), rest);
}

/** @param {ChangedObject} object */
function effect({ kind, name, before, after, cause }) {
  const verb = before ? (after ? "Updates" : "Removes") : "Adds";
  const text = `${verb} ${kind.replace("_", " ")} ${name}${cause ? ` (${cause})` : ""}`;
  return h("div", "", text, pairs(Object(after ?? before).arguments ?? {}));
}

/** @param {RoutingUndo} plan @returns {Impact} */
function planned(plan) {
  const { objects, skipped = [], more_skipped = 0 } = plan;
  const more = skipped.slice(OBJECTS_MAX).length + more_skipped;
  const restores = (/** @type {string} */ kind) =>
    objects.some((object) => object.kind === kind && !object.before);
  const impact = overwriteImpact(plan);
  const content = [
    objects.length ? effects(plan) : h("p", "", "Nothing is left to undo."),
    skipped
      .slice(0, OBJECTS_MAX)
      .map(({ kind, name, cause }) => h("div", "muted", `Skips ${kind} ${name} (${cause})`)),
    more > 0 && h("small", "", `and skips ${number(more)} more`),
    impact.content,
    restores("queue") && h("p", "", "A deleted queue returns empty."),
    restores("exchange") &&
      h("p", "", "Bindings of exclusive and server-named queues do not return."),
  ];
  return { ...impact, content: content.flat(2) };
}

/** Shows all effects of the undo first, since a row lists only those on its page's object. */
function undo(/** @type {number} */ id) {
  const target = `routing/history/${id}/undo`;
  const refused = (/** @type {unknown} */ error) => ({
    content: h("p", "", reason(error)),
    isRefused: true,
  });
  openDialog({
    title: `Undo change #${id}?`,
    verb: "Undo",
    assess: () => post(`${target}?dry_run=true`).then(planned, refused),
    act: () => post(target).then(() => `Done: undo change #${id}.`),
  });
}
