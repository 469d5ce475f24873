// Lets the user choose the columns of a list. The first column and the buttons are always shown.

/** @import { Column } from "./table.js" */
import { h } from "../lib/dom.js";
import { toggledColumns } from "../lib/preferences.js";
import { openDialog } from "./dialog.js";
import { checkbox } from "./fields.js";
import { button } from "./widgets.js";

/** @template Row @param {string} list @param {Column<Row>} column */
export const isShown = (list, { title, optional }) =>
  toggledColumns.get(list).includes(title) === !!optional;

/** @template Row @param {string} list @param {(Column<Row> | false)[]} columns */
export function columnsButton(list, columns) {
  const choices = columns
    .filter((column) => column !== false)
    .filter(({ title }, at) => title && at > 0);
  return button("Columns", () =>
    openDialog({
      title: `Columns of ${list}`,
      verb: "Save",
      body: h(
        "div",
        "choices",
        choices.map((column) => checkbox(column.title, column.title, isShown(list, column))),
      ),
      async act(_, edited) {
        // Keep the choices for columns that the list does not offer at present.
        const toggled = new Set(toggledColumns.get(list));
        for (const title of Object.keys(edited)) if (!toggled.delete(title)) toggled.add(title);
        toggledColumns.set(list, [...toggled]);
        return "Saved in this browser.";
      },
    }),
  );
}
