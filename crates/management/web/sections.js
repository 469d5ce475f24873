// The sections of the page: their addresses, the tag that they take, their icons and their views.

import { ChannelsView, ChannelView } from "./views/channels.js";
import { ConnectionsView, ConnectionView } from "./views/connections.js";
import { DefinitionsView } from "./views/definitions.js";
import { ExchangesView, ExchangeView } from "./views/exchanges.js";
import { LimitsView } from "./views/limits.js";
import { LogView } from "./views/log.js";
import { OverviewView } from "./views/overview.js";
import { PermissionsView } from "./views/permissions.js";
import { PoliciesView } from "./views/policies.js";
import { QueueView } from "./views/queue.js";
import { QueuesView } from "./views/queues.js";
import { RingView } from "./views/ring.js";
import { TopologyView } from "./views/topology.js";
import { UsersView } from "./views/users.js";
import { VhostsView } from "./views/vhosts.js";

/** @typedef {HTMLElement & {refresh(): unknown, draw(): void}} AnyView */
/** @typedef {new (names: string[], query: URLSearchParams) => AnyView} ViewClass */
/**
 * @typedef {object} Section
 * @property {string} name
 * @property {string} title
 * @property {ViewClass} all
 * @property {ViewClass} [one] The view of a single object.
 * @property {string} [tag]
 * @property {string} icon A path within 16 by 16.
 */

const tag = "administrator";

/** @type {Section[][]} */
export const GROUPS = [
  [
    { name: "", title: "Overview", all: OverviewView, icon: "M1 9h3l2-6 4 10 2-4h3" },
    {
      name: "queues",
      title: "Queues",
      all: QueuesView,
      one: QueueView,
      icon: "M1 4h14v8H1M11.5 4v8M8 4v8",
    },
    {
      name: "exchanges",
      title: "Exchanges",
      all: ExchangesView,
      one: ExchangeView,
      icon: "M1 8h6l6-5M7 8l6 5M10 2h4v4M10 14h4v-4",
    },
    {
      name: "topology",
      title: "Topology",
      all: TopologyView,
      icon: "M1 6h4v4H1zM11 2h4v4h-4zM11 10h4v4h-4zM5 8h3M11 4H8v8h3",
    },
    {
      name: "ring",
      title: "Ring",
      all: RingView,
      tag: "monitoring",
      icon: "M10 2.3a6 6 0 0 1 4 6.7M12 12.5a6 6 0 0 1-8 0M2 9a6 6 0 0 1 4-6.7",
    },
  ],
  [
    {
      name: "connections",
      title: "Connections",
      all: ConnectionsView,
      one: ConnectionView,
      icon: "M6 1v4M10 1v4M4 5h8v3a4 4 0 0 1-8 0zM8 12v3",
    },
    {
      name: "channels",
      title: "Channels",
      all: ChannelsView,
      one: ChannelView,
      icon: "M2 6h12l-3-3M14 10H2l3 3",
    },
  ],
  [
    {
      name: "policies",
      title: "Policies",
      all: PoliciesView,
      icon: "M2 5h12M2 11h12M6 3v4M10 9v4",
    },
    { name: "limits", title: "Limits", all: LimitsView, icon: "M2 2h12M8 14V5M4 9l4-4 4 4" },
    { name: "vhosts", title: "Virtual hosts", all: VhostsView, icon: "M2 2h12v12H2zM7 2v12M7 8h7" },
    {
      name: "users",
      title: "Users",
      all: UsersView,
      tag,
      icon: "M8 2a3 3 0 0 0 0 6a3 3 0 0 0 0-6M2 14c2-4 10-4 12 0",
    },
    {
      name: "permissions",
      title: "Permissions",
      all: PermissionsView,
      tag,
      icon: "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2",
    },
    {
      name: "definitions",
      title: "Definitions",
      all: DefinitionsView,
      tag,
      icon: "M3 2h6l4 4v8H3zM9 2v4h4",
    },
    { name: "log", title: "Log", all: LogView, tag, icon: "M2 4h12M2 8h8M2 12h10" },
  ],
];

for (const { name, all, one } of GROUPS.flat()) {
  customElements.define(`warren-${name || "overview"}`, all);
  if (one) customElements.define(`warren-one-of-${name}`, one);
}
