// Finds the locks and elections among leases. Each client has a key that consists of the lock's name, a slash and the ID of its lease.

import { range } from "./api.js";
import { prefixEnd, show as text, toPath } from "./bytes.js";
import { duration, h, hex } from "./dom.js";
import { summaries } from "./value.js";

/** @typedef {{ id: string, left?: number, keys: string[] }} Lease */

/** Most keys of a lock that are shown. */
const CLIENTS = 50;

/** @type {(key: string, name?: string) => HTMLElement} */
export const link = (key, name = text(key)) => h("a", { class: "key", href: `#keys/${toPath(key)}` }, name);

/**
 * Returns the prefixes of the locks for which these leases have keys.
 * @param {Lease[]} leases
 * @returns {string[]}
 */
export function prefixesOf(leases) {
  const found = new Set();
  for (const { id, keys } of leases) {
    for (const key of keys) if (key.endsWith(`/${hex(id)}`)) found.add(key.slice(0, -hex(id).length));
  }
  return [...found].sort();
}

/**
 * Returns the row of a lock, or undefined if it is free. A client waits for every older key with the prefix, also for that of
 * a lock with a longer name. So the oldest key holds the lock.
 * @param {string} prefix
 * @param {Lease[]} leases
 * @returns {Promise<HTMLElement | undefined>}
 */
export async function lockRow(prefix, leases) {
  const { kvs, count } = await range(prefix, prefixEnd(prefix), { sort_target: "CREATE", sort_order: "ASCEND", limit: CLIENTS });
  const values = await summaries(kvs.map((kv) => kv.value));
  const [holder, ...waiting] = kvs.map((kv, at) => {
    const lease = leases.find((one) => one.id === kv.lease);
    return [link(kv.key, text(kv.key.slice(prefix.length))), kv.value && [" ", h("span", { class: "summary" }, values[at])],
      lease && h("span", { class: "quiet" }, ` ends in ${duration(lease.left)} unless renewed`)];
  });
  const name = text(prefix.slice(0, -1));
  return holder && h("tr", { "data-lock": name },
    h("th", { scope: "row", class: "key" }, name),
    h("td", { "data-label": "Held by" }, holder),
    h("td", { "data-label": "Waiting" }, waiting.length === 0 ? h("span", { class: "quiet" }, "nobody")
      : h("ol", {}, waiting.map((one) => h("li", {}, one)), count > kvs.length && h("li", { class: "quiet" }, `and ${count - kvs.length} more`))));
}
