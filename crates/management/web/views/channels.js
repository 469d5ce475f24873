// The channel list and the channel detail view.

/** @import { Channel, Page } from "../api.js" */
/** @import { Column } from "../parts/table.js" */
import { get, path } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, rate } from "../lib/format.js";
import { scope } from "../lib/session.js";
import { View } from "../lib/view.js";
import { clientsHeading, noClients } from "../parts/clients.js";
import { consumersCard } from "../parts/consumers.js";
import { Listing } from "../parts/listing.js";
import { LiveRates } from "../parts/live-rates.js";
import { optionalRateColumn, vhostColumn } from "../parts/table.js";
import { CLIENT_RATES } from "../parts/traffic.js";
import { card, facts, heading, link, state } from "../parts/widgets.js";

/** @param {Channel} channel */
const mode = (channel) =>
  channel.confirm ? "confirm" : channel.transactional ? "transactional" : "plain";

/** @returns {(Column<Channel> | false)[]} */
export const channelColumns = () => [
  {
    title: "Channel",
    cell: (c) => [link("channels", c.name), h("small", "", c.user_provided_name)],
    sort: "name",
  },
  vhostColumn(),
  { title: "User name", cell: (c) => c.user, sort: "user", wide: true },
  { title: "Mode", cell: mode, wide: true },
  { title: "Consumers", count: (c) => c.consumer_count, sort: "consumer_count", wide: true },
  { title: "Prefetch", count: (c) => c.prefetch_count, sort: "prefetch_count", wide: true },
  {
    title: "Unconfirmed",
    count: (c) => c.messages_unconfirmed,
    sort: "messages_unconfirmed",
    wide: true,
  },
  { title: "Unacked", count: (c) => c.messages_unacknowledged, sort: "messages_unacknowledged" },
  {
    title: "Publish",
    rate: (c) => rate(c.message_stats, "publish"),
    sort: "message_stats.publish_details.rate",
  },
  {
    title: "Deliver / get",
    rate: (c) => rate(c.message_stats, "deliver_get"),
    sort: "message_stats.deliver_get_details.rate",
  },
  optionalRateColumn("Ack", "ack"),
  optionalRateColumn("Redelivered", "redeliver"),
  optionalRateColumn("Confirm", "confirm"),
  optionalRateColumn("Unroutable (return)", "return_unroutable"),
  optionalRateColumn("Unroutable (drop)", "drop_unroutable"),
];

/** @extends {View<Page<Channel>>} */
export class ChannelsView extends View {
  /** @type {Listing<Channel>} */
  #listing = new Listing(this);

  load() {
    return this.#listing.load(scope.narrow("channels"), { match_user: true });
  }

  /** @param {Page<Channel>} page */
  render(page) {
    return [
      clientsHeading("Channels", "channel", page),
      this.#listing.card(
        page,
        "channels",
        channelColumns(),
        "address or user",
        noClients("channels"),
      ),
    ];
  }
}

/** @extends {View<Channel>} */
export class ChannelView extends View {
  #rates = new LiveRates("Message rates (per second)", CLIENT_RATES);

  async load() {
    const channel = await get(path`channels/${this.names[0]}`);
    this.#rates.record(channel.message_stats);
    return channel;
  }

  /** @param {Channel} channel */
  render(channel) {
    return [
      heading(channel.name, [
        `Channel of ${channel.user} in ${channel.vhost}`,
        state(channel.state),
      ]),
      this.#rates.card(),
      card(
        "Details",
        facts({
          Connection: link("connections", channel.connection_details.name),
          Mode: mode(channel),
          "Prefetch count": channel.prefetch_count || "unlimited",
          "Messages unacknowledged": number(channel.messages_unacknowledged),
          "Messages unconfirmed": number(channel.messages_unconfirmed),
        }),
      ),
      consumersCard(channel.consumer_details ?? []),
    ];
  }
}
