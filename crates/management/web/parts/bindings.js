// Lists, adds and removes the bindings of a queue or an exchange.

/** @import { Binding, Page, AllowedNames } from "../api.js" */
/** @import { View } from "../lib/view.js" */
import { path, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { exchangeName } from "../lib/format.js";
import { destroyButton, openDialog } from "./dialog.js";
import { input, pairsField, readPairs, select } from "./fields.js";
import { Listing } from "./listing.js";
import { badge, button, card, code, exchangeLink, link, pairs } from "./widgets.js";

/**
 * Returns the names whose permissions determine which Unbind buttons are shown.
 * @param {Page<Binding>} page
 */
export const namesIn = (page) => page.items.flatMap((b) => [b.source, b.destination]);

export class Bindings {
  /**
   * @param {Pick<View<unknown>, "names" | "query" | "setQuery">} view
   * @param {"queue" | "source" | "destination"} role The object's role in the listed bindings.
   */
  constructor(view, role) {
    this.vhost = view.names[0];
    this.name = view.names[1];
    this.role = role;
    /** @type {Listing<Binding>} */
    this.listing = new Listing(view, `${role}-`, 20);
  }

  load() {
    const { vhost, name, role } = this;
    if (role === "queue") return this.listing.load(path`queues/${vhost}/${name}/bindings`);
    return this.listing.load(path`exchanges/${vhost}/${name}/bindings/${role}`);
  }

  /** @param {string} title @param {Page<Binding>} page @param {AllowedNames} allowed */
  card(title, page, allowed) {
    const isSource = this.role === "source";
    const binds =
      allowed[isSource ? "read" : "write"].includes(this.name) && this.name !== "amq.default";
    const body = this.listing.table(page, "bindings", [
      isSource
        ? { title: "To", cell: (b) => destination(b.vhost, b) }
        : { title: "From", cell: (b) => exchangeLink(b.vhost, b.source) },
      { title: "Routing key", cell: (b) => code(b.routing_key) },
      { title: "Arguments", cell: (b) => pairs(b.arguments) },
      { title: "", cell: (b) => unbindButton(b, allowed), end: true },
    ]);
    return card(title, body, this.listing.pager(page), binds && button("Bind", () => this.#bind()));
  }

  #bind() {
    const { vhost, name, role } = this;
    const other =
      role === "source"
        ? [
            input("To", "to", { required: true }),
            select("Destination type", "kind", [
              ["q", "queue"],
              ["e", "exchange"],
            ]),
          ]
        : input("From exchange", "from", { required: true });
    openDialog({
      title: `Add binding for “${name}”`,
      verb: "Bind",
      body: [
        h("div", "beside", other),
        input("Routing key", "key"),
        pairsField("Arguments", "arguments", ["x-match"]),
      ],
      async act(form) {
        const { from = name, to = name, kind = role === "queue" ? "q" : "e" } = form;
        const body = { routing_key: form.key, arguments: readPairs(form.arguments) };
        await send("POST", path`bindings/${vhost}/e/${from}/${kind}/${to}`, body);
        return "Binding added.";
      },
    });
  }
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
  return destroyButton(
    "Unbind",
    `“${destination}” from “${exchangeName(source)}”`,
    `The binding with routing key “${routing_key}” will be removed.`,
    () =>
      path`bindings/${vhost}/e/${source}/${destination_type[0]}/${destination}/${properties_key}`,
  );
}
