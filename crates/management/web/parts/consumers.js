// The consumers of a queue or of a channel.

/** @import { Consumer } from "../api.js" */
import { table } from "./table.js";
import { card, link, state } from "./widgets.js";

/** @param {Consumer[]} consumers */
export function consumersCard(consumers) {
  return card(
    "Consumers",
    table(consumers, "No consumers.", [
      { title: "Tag", cell: (c) => c.consumer_tag },
      { title: "Queue", cell: (c) => link("queues", c.queue.vhost, c.queue.name) },
      { title: "Channel", cell: (c) => link("channels", c.channel_details.name), wide: true },
      { title: "Acks", cell: (c) => (c.ack_required ? "manual" : "automatic") },
      { title: "State", cell: (c) => state(c.active ? "active" : "waiting") },
      { title: "Prefetch", count: (c) => c.prefetch_count, wide: true },
    ]),
  );
}
