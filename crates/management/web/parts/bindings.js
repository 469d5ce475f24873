// Lists, adds and removes the bindings of a queue or an exchange. In a long list, the node puts
// the busiest first and collapses similar names into groups.

/** @import { Binding, BindingGroup, BindingRow, Page, AllowedNames } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
/** @import { View } from "../lib/view.js" */
import { path, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, exchangeName, pluralize } from "../lib/format.js";
import { destroyButton, openDialog } from "./dialog.js";
import { nameInput, pairsField, readHeaders, select } from "./fields.js";
import { Listing } from "./listing.js";
import { badge, button, card, code, exchangeLink, link, pairs } from "./widgets.js";

/**
 * Returns the names whose permissions determine which Unbind buttons are shown.
 * @param {Page<BindingRow>} page
 */
export const namesIn = (page) =>
  page.items.flatMap((b) => ("group" in b ? [] : [b.source, b.destination]));

export class Bindings {
  /**
   * @param {Pick<View<unknown>, "names" | "query" | "setQuery">} view
   * @param {"queue" | "source" | "destination"} role The object's role in the listed bindings.
   */
  constructor(view, role) {
    this.vhost = view.names[0];
    this.name = view.names[1];
    this.role = role;
    /** @type {Listing<BindingRow>} */
    this.listing = new Listing(view, `${role}-`, 20);
  }

  load() {
    const { vhost, name, role } = this;
    const group = this.listing.queryParam("group");
    return this.listing.load(path`binding-summary/${vhost}`, { of: name, role, group });
  }

  /** @param {string} title @param {Page<BindingRow>} page @param {AllowedNames} allowed */
  card(title, page, allowed) {
    const isSource = this.role === "source";
    const binds =
      allowed[isSource ? "read" : "write"].includes(this.name) && this.name !== "amq.default";
    const { listing } = this;
    const isLong = page.total_count > listing.size;
    const hasActivity = page.items.some(({ rate }) => rate !== undefined);
    const hasCounts = page.items.some((row) => !("group" in row) && row.match_rate != null);
    const body = listing.table(page, "bindings", [
      { title: isSource ? "To" : "From", cell: (row) => this.#peer(row) },
      { title: "Routing key", cell: ofBinding((b) => code(b.routing_key)) },
      { title: "Arguments", cell: ofBinding((b) => pairs(b.arguments)) },
      hasCounts && {
        title: "Matched",
        count: (row) => ("group" in row ? undefined : (row.matched ?? undefined)),
      },
      hasCounts && { title: "Last match", cell: ofBinding(lastMatch), wide: true },
      hasActivity && isSource && { title: "Messages", count: (row) => row.messages, wide: true },
      hasActivity && { title: "Incoming", rate: (row) => row.rate, wide: true },
      { title: "", cell: ofBinding((b) => unbindButton(b, allowed)), end: true },
    ]);
    const group = listing.queryParam("group");
    const toolbar = h(
      "div",
      "toolbar",
      listing.search("by name, key or argument"),
      group
        ? h(
            "span",
            "row muted",
            "Group",
            code(group),
            button("Show all", () => listing.setQuery({ group: "" }), "chip"),
          )
        : h("span", "muted", `${pluralize(page.total_count, "binding")}, busiest first`),
    );
    return card(
      title,
      [(isLong || group || listing.queryParam("name")) && toolbar, body],
      listing.pager(page),
      binds && button("Bind", () => this.#bind()),
    );
  }

  /** @param {BindingRow} row */
  #peer(row) {
    if ("group" in row) return this.#groupButton(row);
    return this.role === "source"
      ? destination(row.vhost, row)
      : exchangeLink(row.vhost, row.source);
  }

  /** @param {BindingGroup} row */
  #groupButton({ group, bindings, peers }) {
    const open = button(
      peers > 1 ? `${group}…` : group,
      () => this.listing.setQuery({ group }),
      "group",
    );
    return h("span", "row", open, badge(pluralize(bindings, "binding")));
  }

  #bind() {
    const { vhost, name, role } = this;
    const other =
      role === "source"
        ? [
            nameInput("To", "to", { required: true }),
            select("Destination type", "kind", [
              ["q", "queue"],
              ["e", "exchange"],
            ]),
          ]
        : nameInput("From exchange", "from", { required: true });
    openDialog({
      title: `Add binding for “${name}”`,
      verb: "Bind",
      body: [
        h("div", "beside", other),
        nameInput("Routing key", "key"),
        pairsField("Arguments", "arguments", ["x-match"]),
      ],
      async act(form) {
        const { from = name, to = name, kind = role === "queue" ? "q" : "e" } = form;
        const body = { routing_key: form.key, arguments: readHeaders(form.arguments) };
        await send("POST", path`bindings/${vhost}/e/${from}/${kind}/${to}`, body);
        return "Binding added.";
      },
    });
  }
}

/**
 * Returns a cell that is empty in the row of a group.
 * @param {(binding: Binding) => Content} cell
 */
const ofBinding = (cell) => (/** @type {BindingRow} */ row) =>
  "group" in row ? h("span", "row") : cell(row);

/**
 * Says when a binding last matched. Without a match, only the observed period counts as unused.
 * @param {Binding} binding
 */
function lastMatch({ matched, uncounted, idle_seconds: idle, observed_seconds: observed }) {
  if (idle != null) return idle < 2 ? "now" : `${duration(idle * 1000)} ago`;
  if (uncounted) return h("span", "muted", "unknown");
  if (matched == null) return "–";
  const period = observed == null ? "unknown" : `none in ${duration(Math.max(1, observed) * 1000)}`;
  return h("span", "muted", period);
}

/** @param {string} vhost @param {Pick<Binding, "destination" | "destination_type">} of */
export function destination(vhost, { destination, destination_type: kind }) {
  return h("span", "row", link(`${kind}s`, vhost, destination), kind === "exchange" && badge(kind));
}

/** @param {Binding} binding @param {AllowedNames} allowed */
function unbindButton(binding, allowed) {
  const { vhost, source, destination, destination_type, routing_key, properties_key } = binding;
  if (!source || !allowed.read.includes(source) || !allowed.write.includes(destination))
    return false;
  return destroyButton({
    verb: "Unbind",
    object: `“${destination}” from “${exchangeName(source)}”`,
    target: () =>
      path`bindings/${vhost}/e/${source}/${destination_type[0]}/${destination}/${properties_key}`,
    consequence: `The binding with routing key “${routing_key}” will be removed.`,
  });
}
