// The sections of the UI, each with its URL fragment, required user tags, icon and views. Views are
// imported on first use, because importing all of them dominated the initial load time.

/** @typedef {HTMLElement & {intervalMs(): number, refresh(): unknown, draw(): void}} AnyView */
/** @typedef {new (names: string[], query: URLSearchParams) => AnyView} ViewClass */
/**
 * @typedef {object} Section
 * @property {string} name
 * @property {string} title
 * @property {() => Promise<ViewClass>} all
 * @property {() => Promise<ViewClass>} [one] The view of a single object.
 * @property {string[]} [tags] The user needs one of them.
 * @property {string} icon SVG path data for a 16×16 view box.
 */

const tags = ["administrator"];

/** @type {Section[][]} */
export const GROUPS = [
  [
    {
      name: "",
      title: "Overview",
      all: async () => (await import("./views/overview.js")).OverviewView,
      icon: "M1 9h3l2-6 4 10 2-4h3",
    },
    {
      name: "doctor",
      title: "Doctor",
      all: async () => (await import("./views/doctor.js")).DoctorView,
      icon: "M6 2h4v4h4v4h-4v4H6v-4H2V6h4z",
    },
    {
      name: "top",
      title: "Top",
      all: async () => (await import("./views/top.js")).TopView,
      tags: ["monitoring"],
      icon: "M3 14V2M8 14V7M13 14v-3",
    },
    {
      name: "queues",
      title: "Queues",
      all: async () => (await import("./views/queues.js")).QueuesView,
      one: async () => (await import("./views/queue.js")).QueueView,
      icon: "M1 4h14v8H1M11.5 4v8M8 4v8",
    },
    {
      name: "exchanges",
      title: "Exchanges",
      all: async () => (await import("./views/exchanges.js")).ExchangesView,
      one: async () => (await import("./views/exchanges.js")).ExchangeView,
      icon: "M1 8h6l6-5M7 8l6 5M10 2h4v4M10 14h4v-4",
    },
    {
      name: "retained",
      title: "Retained messages",
      all: async () => (await import("./views/retained.js")).RetainedView,
      icon: "M4 2h8v12l-4-3-4 3z",
    },
    {
      name: "topology",
      title: "Topology",
      all: async () => (await import("./views/topology.js")).TopologyView,
      icon: "M1 6h4v4H1zM11 2h4v4h-4zM11 10h4v4h-4zM5 8h3M11 4H8v8h3",
    },
    {
      name: "nodes",
      title: "Nodes",
      all: async () => (await import("./views/nodes.js")).NodesView,
      one: async () => (await import("./views/nodes.js")).NodeView,
      tags: ["monitoring"],
      icon: "M2 2h12v5H2zM2 9h12v5H2zM5 4.5h.1M5 11.5h.1",
    },
    {
      name: "ring",
      title: "Ring",
      all: async () => (await import("./views/ring.js")).RingView,
      tags: ["monitoring"],
      icon: "M10 2.3a6 6 0 0 1 4 6.7M12 12.5a6 6 0 0 1-8 0M2 9a6 6 0 0 1 4-6.7",
    },
  ],
  [
    {
      name: "connections",
      title: "Connections",
      all: async () => (await import("./views/connections.js")).ConnectionsView,
      one: async () => (await import("./views/connections.js")).ConnectionView,
      icon: "M6 1v4M10 1v4M4 5h8v3a4 4 0 0 1-8 0zM8 12v3",
    },
    {
      name: "channels",
      title: "Channels",
      all: async () => (await import("./views/channels.js")).ChannelsView,
      one: async () => (await import("./views/channels.js")).ChannelView,
      icon: "M2 6h12l-3-3M14 10H2l3 3",
    },
    {
      name: "consumers",
      title: "Consumers",
      all: async () => (await import("./views/consumers.js")).ConsumersView,
      icon: "M8 2v8M5 7l3 3 3-3M2 10v4h12v-4",
    },
  ],
  [
    {
      name: "policies",
      title: "Policies",
      all: async () => (await import("./views/policies.js")).PoliciesView,
      icon: "M2 5h12M2 11h12M6 3v4M10 9v4",
    },
    {
      name: "links",
      title: "Shovels and federation",
      all: async () => (await import("./views/links.js")).LinksView,
      tags: ["monitoring", "policymaker"],
      icon: "M1 5h4v6H1zM11 5h4v6h-4zM5 8h6M8 6l2 2-2 2",
    },
    {
      name: "limits",
      title: "Limits",
      all: async () => (await import("./views/limits.js")).LimitsView,
      icon: "M2 2h12M8 14V5M4 9l4-4 4 4",
    },
    {
      name: "vhosts",
      title: "Virtual hosts",
      all: async () => (await import("./views/vhosts.js")).VhostsView,
      icon: "M2 2h12v12H2zM7 2v12M7 8h7",
    },
    {
      name: "users",
      title: "Users",
      all: async () => (await import("./views/users.js")).UsersView,
      tags,
      icon: "M8 2a3 3 0 0 0 0 6a3 3 0 0 0 0-6M2 14c2-4 10-4 12 0",
    },
    {
      name: "permissions",
      title: "Permissions",
      all: async () => (await import("./views/permissions.js")).PermissionsView,
      tags,
      icon: "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2",
    },
    {
      name: "definitions",
      title: "Definitions",
      all: async () => (await import("./views/definitions.js")).DefinitionsView,
      icon: "M3 2h6l4 4v8H3zM9 2v4h4",
    },
    {
      name: "log",
      title: "Log",
      all: async () => (await import("./views/log.js")).LogView,
      tags,
      icon: "M2 4h12M2 8h8M2 12h10",
    },
  ],
];

/** @param {Section} section @param {string[]} names @param {URLSearchParams} query */
export async function openView({ name, title, all, one }, names, query) {
  const single = names.length > 0 && one;
  const Kind = await (single || all)();
  const element = `warren-${single ? "one-of-" : ""}${name || "overview"}`;
  if (!customElements.get(element)) customElements.define(element, Kind);
  return Object.assign(new Kind(names, query), { caption: single ? names.at(-1) : title });
}
