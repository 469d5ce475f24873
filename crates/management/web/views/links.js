// Shovels, federation upstreams and federation links, with their status.

/** @import { FederationLink, Page, Shovel, Upstream } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */
import { path, put, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { has, scope, vhosts } from "../lib/session.js";
import { View } from "../lib/view.js";
import { discardWarning } from "../links/backlog.js";
import { addShovel, editShovel, restartShovel } from "../links/shovel-form.js";
import { actionButton, openDialog } from "../parts/dialog.js";
import { input, nameField, pairsField, readPairs, vhostField } from "../parts/fields.js";
import { Listing } from "../parts/listing.js";
import { ensureNameUnused } from "../parts/name-check.js";
import { vhostColumn } from "../parts/table.js";
import { badge, button, card, code, heading } from "../parts/widgets.js";

const TONES = new Map([
  ["running", "good"],
  ["active", "good"],
  ["terminated", "bad"],
  ["error", "bad"],
]);
const UPSTREAM_KEYS = ["max-hops", "expires", "message-ttl", "prefetch-count", "ack-mode"];

/** @extends {View<[Page<Shovel>, Page<Upstream>, Page<FederationLink>]>} */
export class LinksView extends View {
  /** @type {Listing<Shovel>} */
  #shovels = new Listing(this, "shovels-");
  /** @type {Listing<Upstream>} */
  #upstreams = new Listing(this, "upstreams-");
  /** @type {Listing<FederationLink>} */
  #links = new Listing(this, "links-");

  async load() {
    return Promise.all([
      this.#shovels.load(scope.narrow("shovels")),
      this.#upstreams.load("federation-upstreams"),
      this.#links.load(scope.narrow("federation-links")),
    ]);
  }

  /** @param {[Page<Shovel>, Page<Upstream>, Page<FederationLink>]} pages */
  render([shovels, upstreams, links]) {
    const allowed = has("policymaker") && vhosts().length > 0;
    return [
      heading("Shovels and federation", "Links that move messages between brokers or queues."),
      card(
        "Shovels",
        this.#shovels.table(shovels, "shovels", [
          { title: "Name", cell: (s) => s.name, sort: "name" },
          vhostColumn(),
          { title: "State", cell: (s) => status(s.state, s.failed_end, s.reason), sort: "state" },
          { title: "From", cell: (s) => end(s.src_queue ?? s.src_exchange, s.src_uri) },
          { title: "To", cell: (s) => end(s.dest_queue ?? s.dest_exchange, s.dest_uri) },
          { title: "Node", cell: (s) => s.node, wide: true },
          { title: "Forwarded", count: (s) => s.forwarded, wide: true },
          allowed && { title: "", cell: shovelActions, end: true },
        ]),
        this.#shovels.pager(shovels),
        allowed && button("Add shovel", addShovel),
      ),
      card(
        "Federation upstreams",
        this.#upstreams.table(upstreams, "upstreams", [
          { title: "Name", cell: (u) => u.name, sort: "name" },
          { title: "Virtual host", cell: (u) => u.vhost, sort: "vhost" },
          { title: "State", cell: (u) => status(u.state, "definition", u.error), sort: "state" },
          { title: "URI", cell: (u) => u.uris.map((uri) => h("div", "", code(uri))) },
          allowed && {
            title: "",
            cell: (u) => actions("federation-upstream", "federation-upstreams", u),
            end: true,
          },
        ]),
        this.#upstreams.pager(upstreams),
        allowed && button("Add upstream", addUpstream),
      ),
      card(
        "Federation links",
        this.#links.table(links, "federation links", [
          { title: "Object", cell: (l) => `${l.type} ${l.exchange ?? l.queue}` },
          vhostColumn(),
          { title: "Upstream", cell: (l) => l.upstream, sort: "upstream" },
          { title: "State", cell: (l) => status(l.status, l.failed_end, l.error), sort: "status" },
          { title: "Node", cell: (l) => l.node, wide: true },
          { title: "Forwarded", count: (l) => l.forwarded, wide: true },
          allowed && { title: "", cell: (l) => l.node !== "" && restartButton(l), end: true },
        ]),
        this.#links.pager(links),
      ),
    ];
  }
}

/** @param {string} state @param {string} [failedEnd] @param {string} [reason] */
function status(state, failedEnd, reason) {
  return [
    badge(state, TONES.get(state) ?? "warn"),
    reason !== undefined && h("p", "muted", `${failedEnd}: ${reason}`),
  ];
}

/** @param {string} [name] @param {string} [uri] */
function end(name, uri) {
  return [h("div", "", name ?? ""), uri !== undefined && h("small", "", uri)];
}

/** @param {Shovel} shovel */
function shovelActions(shovel) {
  if (!vhosts().includes(shovel.vhost)) return false;
  const restart = actionButton("Restart", () => restartShovel(shovel));
  restart.disabled = shovel.state === "paused";
  const edit = actionButton("Edit", () => editShovel(shovel));
  return h("div", "actions", edit, restart, actions("shovel", "shovels/vhost", shovel));
}

/**
 * @param {string} component @param {string} route
 * @param {{vhost: string, name: string, state: string}} row
 */
function actions(component, route, row) {
  const { vhost, name, state } = row;
  const [label, action] = state === "paused" ? ["Resume", "resume"] : ["Pause", "pause"];
  const object = `${component} “${name}” in ${vhost}`;
  const toggle = async () => {
    await send("PUT", `${route}/${path`${vhost}/${name}/${action}`}`);
    return `Done: ${action} “${name}”.`;
  };
  return [
    actionButton(label, async () => {
      const warning = state !== "paused" && (await discardWarning(component, row, "lost_on_stop"));
      return confirmDiscard(label, object, warning, toggle);
    }),
    button("Delete", () => confirmDeletion(component, row, object), "danger"),
  ];
}

/** @param {string} component @param {{vhost: string, name: string}} row @param {string} object */
async function confirmDeletion(component, row, object) {
  const consequence =
    component === "shovel"
      ? "Messages that it has not moved stay in the source queue, unless that is its own."
      : "Its exchange links delete their upstream queues, with any messages that wait there.";
  const warning = await discardWarning(component, row, "lost_on_delete");
  await confirmDiscard("Delete", object, [h("p", "", consequence), warning], async () => {
    await send("DELETE", path`parameters/${component}/${row.vhost}/${row.name}`);
    return `Done: delete ${object}.`;
  });
}

/**
 * Runs an action, after a confirmation if there is a warning.
 * @param {string} verb @param {string} object @param {Content} warning
 * @param {() => Promise<string>} act
 */
async function confirmDiscard(verb, object, warning, act) {
  if (!warning) return act();
  openDialog({ title: `${verb} ${object}?`, body: warning, verb, destroys: true, act });
  return undefined;
}

/** @param {FederationLink} link */
function restartButton({ vhost, id, node, upstream }) {
  return actionButton("Restart", async () => {
    const row = { vhost, name: upstream };
    const warning = await discardWarning("federation-upstream", row, "lost_on_stop", id);
    return confirmDiscard("Restart", "the link", warning, async () => {
      await send("DELETE", path`federation-links/vhost/${vhost}/${id}/${node}/restart`);
      return "Done: restart the link.";
    });
  });
}

function addUpstream() {
  openDialog({
    title: "Add upstream",
    verb: "Start",
    body: [
      h("div", "beside", nameField(), vhostField()),
      input("URI", "uri", { required: true, placeholder: "amqp://user:password@host/vhost" }),
      pairsField("Keys", "keys", UPSTREAM_KEYS),
    ],
    async act({ vhost, name, uri, keys }) {
      const target = path`parameters/federation-upstream/${vhost}/${name}`;
      await ensureNameUnused(target);
      return put(target, { value: { uri, ...readPairs(keys) } });
    },
  });
}
