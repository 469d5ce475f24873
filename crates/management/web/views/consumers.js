// The list of all consumers.

/** @import { Consumer, Page } from "../api.js" */
import { scope } from "../lib/session.js";
import { View } from "../lib/view.js";
import { clientsHeading, noClients } from "../parts/clients.js";
import { consumerColumns } from "../parts/consumers.js";
import { Listing } from "../parts/listing.js";

/** @extends {View<Page<Consumer>>} */
export class ConsumersView extends View {
  /** @type {Listing<Consumer>} */
  #listing = new Listing(this);

  load() {
    return this.#listing.load(scope.narrow("consumers"), { match_user: true });
  }

  /** @param {Page<Consumer>} page */
  render(page) {
    return [
      clientsHeading("Consumers", "consumer", page),
      this.#listing.card(
        page,
        "consumers",
        consumerColumns(scope.isMixed()),
        "consumer tag, queue or user",
        noClients("consumers"),
      ),
    ];
  }
}
