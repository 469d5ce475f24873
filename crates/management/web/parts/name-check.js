// Duplicate name check for "Add" forms, because a PUT silently replaces an existing object.

import { exists } from "../lib/api.js";

/** @param {string} target */
export async function ensureNameUnused(target) {
  if (await exists(target))
    throw new Error(
      "That name is already in use. Choose another name, or edit the existing object.",
    );
}
