// Exports definitions to a file, and imports them after a dry run.

/** @import { ImportReport, ObjectCounts } from "../api.js" */
import { path, post, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, pluralize, reason } from "../lib/format.js";
import { has, loadSession, scope, session, vhosts } from "../lib/session.js";
import { View } from "../lib/view.js";
import { actionButton, openDialog } from "../parts/dialog.js";
import { input } from "../parts/fields.js";
import { overwriteImpact } from "../parts/losses.js";
import { table } from "../parts/table.js";
import { button, card, heading, notice } from "../parts/widgets.js";

/** @typedef {{file: File, report?: ImportReport, errorMessage?: string}} DryRun */
/** @typedef {{target: string, scopeName: string}} Data */

/** @extends {View<Data>} */
export class DefinitionsView extends View {
  /** @type {DryRun | undefined} */
  #dryRun;
  /**
   * Fixed when the view opens, so that the import has the same target as its dry run even if the
   * virtual host is deleted in between.
   */
  #data = {
    target: scope.narrow("definitions"),
    scopeName: scope.get() ? `virtual host “${scope.get()}”` : "the whole cluster",
  };

  async load() {
    await loadSession();
    return this.#data;
  }

  /** @param {Data} data */
  render({ target, scopeName }) {
    const onchange = (/** @type {Event} */ event) =>
      this.#startDryRun(/** @type {HTMLInputElement} */ (event.target));
    if (!has("administrator"))
      return [heading("Definitions", "In RabbitMQ's format"), teamExport()];
    return [
      heading("Definitions", `Definitions of ${scopeName}, in RabbitMQ's format`),
      h(
        "div",
        "columns",
        exportCard(
          "The file contains everything except messages. A cluster-wide export includes password hashes, so store it securely.",
          target,
        ),
        card(
          "Import definitions",
          h(
            "div",
            "stack padded",
            h(
              "p",
              "",
              "The file is first checked in a dry run. Nothing changes until you confirm the import.",
            ),
            input("Definitions file", "file", {
              type: "file",
              accept: ".json,application/json",
              onchange,
            }),
          ),
        ),
      ),
      this.#dryRun && this.#outcome(this.#dryRun),
    ];
  }

  /** @param {HTMLInputElement} chooser */
  async #startDryRun(chooser) {
    const file = chooser.files?.[0];
    if (!file) return;
    // Reset the input, so that the same file can be selected again after it is fixed.
    chooser.value = "";
    /** @type {DryRun} */
    const dryRun = { file };
    this.#dryRun = dryRun;
    this.draw();
    try {
      dryRun.report = await this.#check(file);
    } catch (error) {
      dryRun.errorMessage = reason(error);
    }
    this.draw();
  }

  /** @param {File} file @returns {Promise<ImportReport>} */
  #check(file) {
    return post(`${this.#data.target}?dry_run=true`, file);
  }

  /** @param {DryRun} dryRun */
  #outcome({ file, report, errorMessage }) {
    if (errorMessage) return notice("bad", `“${file.name}” cannot be imported`, errorMessage);
    if (!report) return notice("accent", `Checking “${file.name}”…`);
    const confirm = button("Import", () => this.#confirmImport(file), "primary");
    return [
      overwriteImpact(report.preview ?? {}).content,
      card(`Dry run of “${file.name}”`, reportTables(report), confirm),
    ].flat(2);
  }

  /** @param {File} file */
  #confirmImport(file) {
    const { target, scopeName } = this.#data;
    openDialog({
      title: `Import “${file.name}” into ${scopeName}?`,
      verb: "Import",
      body: h(
        "p",
        "",
        "Existing users, permissions and policies will be overwritten by those in the file.",
      ),
      assess: async () => {
        const report = await this.#check(file);
        const impact = overwriteImpact(report.preview ?? {});
        return {
          ...impact,
          content: [h("p", "", `The file has ${summary(report)}.`), impact.content].flat(),
          losses: { ...impact.losses, changed: total(report.changes) },
          dangerousVerb: report.preview?.queues.length ? "Import" : undefined,
        };
      },
      act: async () => {
        /** @type {ImportReport} */
        const report = await post(`${target}?report=true`, file);
        this.#dryRun = undefined;
        const imported = total(report.creates) + total(report.changes);
        return `Imported ${number(imported)} of ${summary(report)}.`;
      },
    });
  }
}

/** Users who are not administrators can export the topology of one virtual host. */
function teamExport() {
  const vhost = scope.isMixed() ? undefined : (scope.get() ?? vhosts()[0]);
  if (vhost === undefined) return notice("accent", "Select a virtual host to export it");
  const text = `The file contains the exchanges, queues, bindings and policies of ${vhost}.`;
  return exportCard(text, path`definitions/${vhost}`);
}

/** @param {string} text @param {string} target */
function exportCard(text, target) {
  const action = actionButton("Download broker definitions", () => download(target));
  return card(
    "Export definitions",
    h("div", "stack padded", h("p", "", text), h("div", "", action)),
  );
}

/** @param {ImportReport} report */
const kindsOf = (report) => /** @type {(keyof ObjectCounts)[]} */ (Object.keys(report.creates));

/** @param {ObjectCounts} counts */
const total = (counts) => Object.values(counts).reduce((sum, count) => sum + count, 0);

/** @param {ImportReport} report */
function summary(report) {
  const [created, changed, { skipped }] = [total(report.creates), total(report.changes), report];
  const listed = kindsOf(report).reduce((sum, kind) => sum + report[kind], 0);
  // Clearing a limit counts as a change, but has no entry in the file.
  const unchanged = Math.max(0, listed - created - changed);
  const parts = Object.entries({ new: created, changed, unchanged, skipped });
  const all = pluralize(created + changed + unchanged + skipped, "definition");
  return `${all}: ${parts.map(([state, count]) => `${number(count)} ${state}`).join(", ")}`;
}

/** @param {ImportReport} report */
function reportTables(report) {
  const kinds = kindsOf(report).filter((kind) => report[kind] || report.changes[kind]);
  const none = report.skipped
    ? `Nothing can be imported: the file has ${summary(report)}.`
    : "The file contains no definitions.";
  return [
    table(kinds, none, [
      { title: "Type", cell: (kind) => kind.replace("_", " ") },
      { title: report.skipped ? "Not skipped" : "In the file", count: (kind) => report[kind] },
      { title: "New", count: (kind) => report.creates[kind] },
      { title: "Changed", count: (kind) => report.changes[kind] },
    ]),
    report.changed_users.length > 0 &&
      table(report.changed_users, "", [
        { title: "Changed user", cell: ({ name }) => name },
        { title: "Changes", cell: ({ changes }) => changes.join(" and ") },
      ]),
    report.without_effect.length > 0 &&
      table(report.without_effect, "", [
        { title: "Object", cell: ({ object }) => object },
        { title: "Has no effect", cell: ({ what }) => what },
      ]),
  ];
}

/** @param {string} target */
async function download(target) {
  const href = URL.createObjectURL(await (await send("GET", target)).blob());
  const name = `${session.cluster_name}-${new Date().toISOString().slice(0, 10)}.json`;
  h("a", { href, download: name }).click();
  // Some browsers read the blob only after the user has chosen where to save it.
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return `Exported as ${name}.`;
}
