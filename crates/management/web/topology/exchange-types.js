// The exchange types that the server supports.

export const EXCHANGE_TYPES = [
  "direct",
  "topic",
  "fanout",
  "headers",
  "x-consistent-hash",
  "x-delayed-message",
  "x-local-random",
  "x-lvc",
  "x-modulus-hash",
  "x-random",
  "x-recent-history",
];
