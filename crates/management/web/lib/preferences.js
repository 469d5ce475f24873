// The display settings that the browser keeps between visits.

/** The selectable times between two loads of a view. The first is the default. */
export const REFRESH_INTERVALS = [
  { seconds: 5, label: "Refresh every 5 s" },
  { seconds: 30, label: "Refresh every 30 s" },
  { seconds: 300, label: "Refresh every 5 min" },
  { seconds: Infinity, label: "Do not refresh" },
];

export const refreshInterval = {
  get: () =>
    REFRESH_INTERVALS.find(
      ({ seconds }) => `${seconds}` === localStorage.getItem("warren.refresh"),
    ) ?? REFRESH_INTERVALS[0],
  set: (/** @type {string} */ seconds) => localStorage.setItem("warren.refresh", seconds),
};

/** The titles of the columns of a list whose visibility differs from the default. */
export const toggledColumns = {
  get: (/** @type {string} */ list) =>
    localStorage.getItem(`warren.columns.${list}`)?.split("\n") ?? [],
  /** @param {string} list @param {string[]} titles */
  set(list, titles) {
    if (titles.length) localStorage.setItem(`warren.columns.${list}`, titles.join("\n"));
    else localStorage.removeItem(`warren.columns.${list}`);
  },
};
