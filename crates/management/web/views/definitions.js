// Exports definitions to a file, and imports them after a dry run.

/** @import { ImportReport, ObjectCounts } from "../api.js" */
import { post, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { reason } from "../lib/format.js";
import { loadSession, scope, session } from "../lib/session.js";
import { View } from "../lib/view.js";
import { actionButton, openDialog } from "../parts/dialog.js";
import { input } from "../parts/fields.js";
import { lostMessages, overwrittenFields, sideEffects } from "../parts/losses.js";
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
    return [
      heading("Definitions", `Definitions of ${scopeName}, in RabbitMQ's format`),
      h(
        "div",
        "columns",
        card(
          "Export definitions",
          h(
            "div",
            "stack padded",
            h(
              "p",
              "",
              "The file contains everything except messages. A cluster-wide export includes password hashes, so store it securely.",
            ),
            h(
              "div",
              "",
              actionButton("Download broker definitions", () => download(target)),
            ),
          ),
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
      dryRun.report = await post(`${this.#data.target}?dry_run=true`, file);
    } catch (error) {
      dryRun.errorMessage = reason(error);
    }
    this.draw();
  }

  /** @param {DryRun} dryRun */
  #outcome({ file, report, errorMessage }) {
    if (errorMessage) return notice("bad", `“${file.name}” cannot be imported`, errorMessage);
    if (!report) return notice("accent", `Checking “${file.name}”…`);
    const confirm = () =>
      openDialog({
        title: `Import “${file.name}” into ${this.#data.scopeName}?`,
        verb: "Import",
        body: [
          h(
            "p",
            "",
            "Existing users, permissions and policies will be overwritten by those in the file.",
          ),
          losses(report),
        ],
        destroys: !!report.preview?.queues.length,
        act: async () => {
          await send("POST", this.#data.target, file);
          this.#dryRun = undefined;
          return "Imported.";
        },
      });
    return [
      ...losses(report),
      card(`Dry run of “${file.name}”`, reportTables(report), button("Import", confirm, "primary")),
    ];
  }
}

/** @param {ImportReport} report */
const losses = ({ preview }) => [
  lostMessages(preview?.queues),
  sideEffects(preview?.warnings),
  overwrittenFields(preview?.objects),
];

/** @param {ImportReport} report */
function reportTables(report) {
  const all = /** @type {(keyof ObjectCounts)[]} */ (Object.keys(report.creates));
  const kinds = all.filter((kind) => report[kind] || report.changes[kind]);
  return [
    table(kinds, "The file contains no definitions.", [
      { title: "Type", cell: (kind) => kind.replace("_", " ") },
      { title: "In the file", count: (kind) => report[kind] },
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
