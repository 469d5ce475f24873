// Tables of shards and of their moves.

/** @import { Move, Placement, Ring } from "../api.js" */
/** @import { View } from "../lib/view.js" */
import { h } from "../lib/dom.js";
import { effectivePlacements } from "../lib/shards.js";
import { Listing } from "../parts/listing.js";
import { table } from "../parts/table.js";
import { badge, card, link, state } from "../parts/widgets.js";

const PAGE_SIZE = 32;

/**
 * Lists the shards, or those with a replica on `node`. Shards with a problem come first.
 * @param {Pick<View<unknown>, "query" | "setQuery">} view @param {Ring} ring @param {string} [node]
 */
export function shardsCard(view, ring, node) {
  /** @type {Set<string | null>} */
  const up = new Set(ring.members.filter(({ up }) => up).map(({ name }) => name));
  const moving = new Set(ring.moves.map(({ shard }) => shard));
  const conditions = ["unavailable", "degraded", "moving", "running"];
  const isDegraded = (/** @type {Placement} */ placement) =>
    placement.state === "degraded" || placement.replicas?.some((name) => !up.has(name));
  const rank = (/** @type {Placement} */ placement) =>
    [!placement.leader, isDegraded(placement), moving.has(placement.shard), true].indexOf(true);
  const rows = effectivePlacements(ring)
    .filter(({ replicas }) => !node || replicas?.includes(node))
    .sort((a, b) => rank(a) - rank(b));
  const replica = (/** @type {string | null} */ name) =>
    name && up.has(name) ? badge(name) : badge(`${name} (down)`, "bad");
  const pin = (/** @type {Placement} */ { pinned_to }) =>
    !!pinned_to && badge(`pinned to ${pinned_to}`);
  /** @type {Listing<Placement>} */
  const listing = new Listing(view, "shards-", PAGE_SIZE);
  const page = listing.paginate(rows);
  const body = table(page.items, "No shards.", [
    { title: "Shard", cell: (p) => String(p.shard) },
    { title: "State", cell: (p) => state(conditions[rank(p)]) },
    { title: "Leader", cell: (p) => (p.leader ? link("nodes", p.leader) : "none") },
    { title: "Members", cell: (p) => h("span", "row", p.replicas?.map(replica), pin(p)) },
    { title: "Entries behind", count: (p) => p.lag ?? undefined, wide: true },
    { title: "Queues", count: (p) => p.queues },
  ]);
  return card("Shards", body, listing.pager(page));
}

/** @param {Move[]} moves */
export function movesTable(moves) {
  const alike = Map.groupBy(moves, ({ what, from, to }) => JSON.stringify([what, from, to]));
  const none = (/** @type {Move} */ { what }) => (what === "leadership" ? "none" : "–");
  return table([...alike.values()], "No moves.", [
    { title: "Type", cell: ([move]) => kindOf(move) },
    { title: "From", cell: ([move]) => move.from ?? none(move) },
    { title: "To", cell: ([move]) => move.to ?? none(move) },
    { title: "Shards", cell: (all) => all.map(({ shard }) => shard).join(", ") },
  ]);
}

/**
 * Labels a move. Adding a replica and removing one are separate moves.
 * @param {Move} move
 */
function kindOf({ what, to }) {
  return what === "replica" ? `${to ? "new" : "old"} replica` : what;
}
