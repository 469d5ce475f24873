// Paginated lists. The node filters, sorts and paginates, so the browser's cost does not depend on
// the length of the list.

/** @import { Page } from "../api.js" */
/** @import { Query } from "../lib/api.js" */
/** @import { View } from "../lib/view.js" */
/** @import { Column } from "./table.js" */
import { ApiError, get, search, send } from "../lib/api.js";
import { h, withValue } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { scope } from "../lib/session.js";
import { parseExactly } from "../lib/values.js";
import { TYPING_MS } from "../lib/view.js";
import { columnsButton, isShown } from "./columns.js";
import { table } from "./table.js";
import { badge } from "./widgets.js";

/** @template Row */
export class Listing {
  /**
   * @param {Pick<View<unknown>, "query" | "setQuery">} view
   * @param {string} prefix Query parameter prefix, which distinguishes several lists in one view.
   */
  constructor(view, prefix = "", size = 50) {
    this.view = view;
    this.prefix = prefix;
    this.size = size;
  }

  /** @param {string} name */
  queryParam(name) {
    return this.view.query.get(this.prefix + name);
  }

  /** @param {Record<string, string>} changes */
  setQuery(changes, delayMs = 0) {
    const own = Object.entries({ page: "", ...changes }).map(([k, v]) => [this.prefix + k, v]);
    // Put the virtual host in the URL, so that a shared link shows the same list.
    this.view.setQuery({ ...Object.fromEntries(own), scope: scope.get() ?? "" }, delayMs);
  }

  /** @param {string} target @param {Query} [parameters] @returns {Promise<Page<Row>>} */
  async load(target, parameters) {
    const [name, page] = [this.queryParam("name"), this.queryParam("page")];
    try {
      const query = search({
        ...parameters,
        page: page ?? 1,
        page_size: this.size,
        name,
        use_regex: name?.startsWith("^"),
        sort: this.queryParam("sort"),
        sort_reverse: this.queryParam("reverse"),
      });
      const response = await send("GET", target + query);
      /** @type {Page<Row>} */
      const found = parseExactly(await response.text());
      found.silentNodes = response.headers.get("warren-silent-nodes");
      if (found.items.length || !page) return found;
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 400)) throw error;
      if (!page) {
        // A partly typed regular expression is often invalid, so show the error inline.
        const all = await get(target, { ...parameters, page: 1, page_size: 1 });
        return { ...all, items: [], page_count: 0, errorMessage: error.message };
      }
    }
    // The requested page no longer exists, so return to the first page.
    this.view.query.delete(`${this.prefix}page`);
    return this.load(target, parameters);
  }

  /**
   * Returns the current page of rows that are already loaded.
   * @param {Row[]} rows @returns {Page<Row>}
   */
  paginate(rows) {
    const page_count = Math.ceil(rows.length / this.size);
    const page = Math.max(1, Math.min(page_count, Number(this.queryParam("page")) || 1));
    const items = rows.slice((page - 1) * this.size, page * this.size);
    return { items, page, page_count, filtered_count: rows.length, total_count: rows.length };
  }

  /**
   * @param {Page<Row>} page @param {string} noun @param {(Column<Row> | false)[]} columns
   * @param {string} [by] The fields that the filter matches, where "name" would be misleading.
   * @param {string} [emptyText]
   */
  card(page, noun, columns, by, emptyText) {
    const partial =
      page.silentNodes && badge(`partial: no response from ${page.silentNodes}`, "warn");
    const controls = h("div", "row", this.pager(page), columnsButton(noun, columns));
    const head = h("header", "", this.search(by ? `by ${by}` : noun), partial, controls);
    return h("section", "card", head, this.table(page, noun, columns, emptyText));
  }

  /** @param {string} subject */
  search(subject) {
    return h("input", {
      type: "search",
      placeholder: `Filter ${subject}`,
      "aria-label": `Filter ${subject}`,
      title: "Part of a name, or a regular expression starting with ^",
      value: this.queryParam("name"),
      oninput: withValue((name) => this.setQuery({ name }, TYPING_MS)),
    });
  }

  /** @param {Page<Row>} page @param {string} noun @param {(Column<Row> | false)[]} columns */
  table(page, noun, columns, emptyText = `No ${noun}.`) {
    if (page.errorMessage) return h("pre", "failure padded", page.errorMessage);
    const shown = columns.filter((column) => column && isShown(noun, column));
    return table(page.items, page.total_count ? `No ${noun} match.` : emptyText, shown, {
      by: this.queryParam("sort") ?? "",
      reverse: !!this.queryParam("reverse"),
      change: (sort, reverse) => this.setQuery({ sort, reverse: reverse ? "true" : "" }),
    });
  }

  /** @param {Page<Row>} page */
  pager({ page, page_count, filtered_count, items }) {
    if (page_count <= 1) return false;
    const before = (page - 1) * this.size;
    /** @type {(sign: string, label: string, to: number) => Element} */
    const pageButton = (sign, label, to) => {
      const onclick = () => this.setQuery({ page: String(to) });
      return h(
        "button",
        { "aria-label": label, disabled: to < 1 || to > page_count, onclick },
        sign,
      );
    };
    return h(
      "div",
      "row muted",
      `${number(before + 1)}–${number(before + items.length)} of ${number(filtered_count)}`,
      pageButton("‹", "Previous page", page - 1),
      pageButton("›", "Next page", page + 1),
    );
  }
}
