// The API replaces an object of the same name without a word. A form called "Add" must not.

import { get, Refusal } from "../lib/api.js";

/** @param {string} target */
export async function mustBeNew(target) {
  try {
    await get(target);
  } catch (error) {
    if (error instanceof Refusal && error.status === 404) return;
    throw error;
  }
  throw new Error("That name is taken. Choose another, or edit the one that exists.");
}
