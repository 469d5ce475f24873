// The list of all consumers.

/** @import { Consumer, Page } from "../api.js" */
import { pluralize } from "../lib/format.js";
import { scope } from "../lib/session.js";
import { View } from "../lib/view.js";
import { consumerColumns } from "../parts/consumers.js";
import { Listing } from "../parts/listing.js";
import { heading } from "../parts/widgets.js";

/** @extends {View<Page<Consumer>>} */
export class ConsumersView extends View {
  /** @type {Listing<Consumer>} */
  #listing = new Listing(this);

  load() {
    return this.#listing.load(scope.narrow("consumers"));
  }

  /** @param {Page<Consumer>} page */
  render(page) {
    return [
      heading("Consumers", pluralize(page.total_count, "consumer")),
      this.#listing.card(
        page,
        "consumers",
        consumerColumns(scope.isMixed()),
        "consumer tag or queue",
      ),
    ];
  }
}
