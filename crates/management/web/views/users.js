// Lists and edits users, their tags and their passwords.

/** @import { Page, User } from "../api.js" */
import { get, path, put, search } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { address, View } from "../lib/view.js";
import { userDisconnection } from "../parts/deletions.js";
import { destroyButton, openDialog } from "../parts/dialog.js";
import { checkbox, input, nameField } from "../parts/fields.js";
import { Listing } from "../parts/listing.js";
import { ensureNameUnused } from "../parts/name-check.js";
import { badge, button, heading } from "../parts/widgets.js";

const TAGS = {
  management: "can use this UI for permitted virtual hosts",
  policymaker: "can also manage policies in them",
  monitoring: "can also see nodes and all connections",
  administrator: "can see everything, and manage users and the cluster",
  impersonator: "can publish messages with the user_id of another user",
};

/** HTTP's basic authentication ends the name at the first colon. */
const COLON_REMARK = "A user with a colon in the name cannot log in to this UI or the HTTP API.";

/** @typedef {[Page<User>, Pick<User, "name">[]]} Data The users, and those without permissions. */

/** @extends {View<Data>} */
export class UsersView extends View {
  /** @type {Listing<User>} */
  #listing = new Listing(this);

  load() {
    return Promise.all([
      this.#listing.load("users"),
      get("users/without-permissions", { columns: "name" }),
    ]);
  }

  /** @param {Data} data */
  render([page, without]) {
    const lockedOut = new Set(without.map(({ name }) => name));
    return [
      heading("Users", pluralize(page.total_count, "user"), button("Add user", edit, "primary")),
      this.#listing.card(page, "users", [
        {
          title: "Name",
          cell: ({ name }) => [
            h("a", { href: address("permissions") + search({ user: name }) }, name),
            lockedOut.has(name) && h("small", "lacking", "No permissions: connections are refused"),
          ],
          sort: "name",
        },
        {
          title: "Tags",
          cell: (user) =>
            h(
              "span",
              "row",
              user.tags.map((tag) => badge(tag)),
            ),
        },
        { title: "Has password", cell: (user) => (user.password_hash ? "yes" : "no"), wide: true },
        { title: "", cell: (user) => !user.tags.includes("protected") && actions(user), end: true },
      ]),
    ];
  }
}

/** @param {User} user */
function actions(user) {
  return [
    button("Edit", () => edit(user)),
    destroyButton({
      verb: "Delete",
      object: `user “${user.name}”`,
      target: () => path`users/${user.name}`,
      consequence: "The user's permissions and limits will be deleted.",
      assess: () => userDisconnection(user.name),
    }),
  ];
}

/** @param {User} [user] */
function edit(user) {
  const known = Object.keys(TAGS);
  openDialog({
    title: user ? "Update this user" : "Add a user",
    verb: "Save",
    body: [
      nameField(user?.name, (name) => name.includes(":") && COLON_REMARK),
      input("Password", "password", {
        type: "password",
        autocomplete: "new-password",
        placeholder: user ? "Unchanged" : "No password (certificate login only)",
      }),
      Object.entries(TAGS).map(([tag, description]) =>
        checkbox(`${tag}: ${description}`, tag, user?.tags.includes(tag)),
      ),
    ],
    async act({ name, password }, edited) {
      const target = path`users/${name}`;
      const added = known.filter((tag) => edited[tag]);
      if (!user) {
        await ensureNameUnused(target);
        return put(target, { tags: added, password: password || undefined });
      }
      /** @type {User} */
      const { tags: stored, password_hash, hashing_algorithm } = await get(target);
      const tags = [...stored.filter((tag) => !(known.includes(tag) && tag in edited)), ...added];
      if (password) return put(target, { tags, password });
      // A PUT without a password removes the existing one, so send the current hash back.
      return put(target, password_hash ? { tags, password_hash, hashing_algorithm } : { tags });
    },
  });
}
