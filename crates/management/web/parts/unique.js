// The API replaces an object of the same name without a word. A form called "Add" must not.

import { exists } from "../lib/api.js";

/** @param {string} target */
export async function ensureNameUnused(target) {
  if (await exists(target))
    throw new Error("That name is taken. Choose another, or edit the one that exists.");
}
