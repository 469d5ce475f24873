// Renders rows that are already loaded as a table.

/** @import { Stats } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { h } from "../lib/dom.js";
import { number, rate as rateOf } from "../lib/format.js";
import { scope } from "../lib/session.js";
import { empty } from "./widgets.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Content} [cell]
 * @property {(row: Row) => number | undefined} [count] Numeric alternative to `cell`.
 * @property {(row: Row) => number | undefined} [rate] Like `count`, for a number per second.
 * @property {string} [sort] API field to sort by.
 * @property {boolean} [wide] Whether the column is hidden on phones.
 * @property {boolean} [optional] Whether a list hides the column until the user chooses it.
 * @property {boolean} [end] Whether the column is right-aligned, like numeric columns.
 */
/** @typedef {{by: string, reverse: boolean, change(by: string, reverse: boolean): void}} Order */

const ROWS_MAX = 200;
/**
 * Above this column count, phones show each row as a name with its values stacked below. A button
 * column counts as two.
 */
const PHONE_COLUMNS_MAX = 3;
/** Words of this length must be broken for the table to fit a phone. Shorter words stay whole. */
const LONG_WORD = /\S{13}/;

/**
 * @template Row
 * @param {Row[]} rows @param {string} emptyText
 * @param {(Column<NoInfer<Row>> | false)[]} wanted @param {Order} [order]
 */
export function table(rows, emptyText, wanted, order) {
  if (!rows.length) return empty(emptyText);
  const columns = wanted.filter((column) => column !== false);
  const onPhone = columns.reduce((sum, { wide, title }) => sum + (wide ? 0 : title ? 1 : 2), 0);
  const line = (/** @type {Row} */ row) =>
    h(
      "tr",
      "",
      columns.map((column) => cell(column, row)),
    );
  return h(
    "div",
    "scrolls",
    h(
      "table",
      onPhone > PHONE_COLUMNS_MAX ? "stacks" : "",
      h(
        "thead",
        "",
        h(
          "tr",
          "",
          columns.map((column) => head(column, order)),
        ),
      ),
      h("tbody", "", rows.slice(0, ROWS_MAX).map(line)),
    ),
    rows.length > ROWS_MAX && empty(`${number(rows.length - ROWS_MAX)} more are not shown.`),
  );
}

/** @template Row @param {Column<Row>} column */
const classes = ({ count, rate, end, wide }) =>
  `${count || rate || end ? "end" : ""} ${wide ? "wide" : ""}`;

/** @template Row @param {Column<Row>} column @param {Row} row */
function cell(column, row) {
  const numeric = column.count ?? column.rate;
  const value = numeric?.(row);
  const unit = column.rate && value !== undefined ? "/s" : "";
  const content = numeric ? number(value) + unit : column.cell?.(row);
  const isWhole = typeof content === "string" && !LONG_WORD.test(content);
  const kind = `${classes(column)} ${numeric && !value ? "muted" : ""} ${isWhole ? "whole" : ""}`;
  return h("td", { class: kind, "data-title": column.title || null }, content);
}

/** @template Row @param {Column<Row>} column @param {Order} [order] */
function head(column, order) {
  const { sort, title } = column;
  if (!order || !sort) return h("th", classes(column), title);
  const direction = order.by === sort && (order.reverse ? "descending" : "ascending");
  // Numeric columns start in descending order, since the largest values matter most.
  const onclick = () =>
    order.change(sort, direction ? !order.reverse : !!(column.count || column.rate || column.end));
  return h(
    "th",
    { class: classes(column), "aria-sort": direction },
    h("button", { onclick }, title),
  );
}

/** @param {string} title @param {string} counter @returns {Column<{message_stats?: Stats}>} */
export function optionalRateColumn(title, counter) {
  const sort = `message_stats.${counter}_details.rate`;
  return { title, rate: (row) => rateOf(row.message_stats, counter), sort, optional: true };
}

/** @returns {Column<{vhost: string}> | false} */
export function vhostColumn() {
  return scope.isMixed() && { title: "Virtual host", cell: (row) => row.vhost, sort: "vhost" };
}
