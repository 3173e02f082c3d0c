// The view of leases and their keys. It also shows locks and elections, which use leases.

import { call, range } from "./api.js";
import { fromBase64, prefixEnd, show as text, toPath } from "./bytes.js";
import { duration, h, hex, note, number, plural } from "./dom.js";
import { summaries } from "./value.js";

/** Number of leases that are requested at once. */
const PAGE = 100;
/** Maximum number of keys that are shown for a lease. */
const KEYS = 20;

const link = (key, name = text(key)) => h("a", { class: "key", href: `#keys/${toPath(key)}` }, name);

async function describe(id) {
  const lease = await call("lease/timetolive", { ID: id, keys: true });
  return { id, left: Number(lease.TTL ?? 0), granted: Number(lease.grantedTTL ?? 0), keys: (lease.keys ?? []).map(fromBase64) };
}

/**
 * Finds the prefixes of locks and elections. Each client has a key below the prefix that ends with the ID of its lease.
 */
function queues(leases) {
  const found = new Set();
  for (const { id, keys } of leases) {
    for (const key of keys) if (key.endsWith(`/${hex(id)}`)) found.add(key.slice(0, -hex(id).length));
  }
  return [...found].sort();
}

async function queue(prefix, leases) {
  const { kvs } = await range(prefix, prefixEnd(prefix), { sort_target: "CREATE", sort_order: "ASCEND" });
  const clients = kvs.filter((kv) => kv.lease !== "0" && kv.key === `${prefix}${hex(kv.lease)}`);
  const values = await summaries(clients.map((kv) => kv.value));
  const person = (kv) => {
    const lease = leases.find((one) => one.id === kv.lease);
    return [link(kv.key, hex(kv.lease)), kv.value && [" ", h("span", { class: "summary" }, values[clients.indexOf(kv)])],
      lease && h("span", { class: "quiet" }, ` ends in ${duration(lease.left)} unless renewed`)];
  };
  const [holder, ...waiting] = clients;
  return holder && h("tr", { "data-lock": text(prefix.slice(0, -1)) },
    h("th", { scope: "row", class: "key" }, text(prefix.slice(0, -1))),
    h("td", { "data-label": "Held by" }, person(holder)),
    h("td", { "data-label": "Waiting" }, waiting.length === 0 ? h("span", { class: "quiet" }, "nobody") : h("ol", {}, waiting.map((kv) => h("li", {}, person(kv))))));
}

function row(lease, marked) {
  const keys = lease.keys.slice(0, KEYS).map((key) => h("li", {}, link(key)));
  const rest = lease.keys.length - keys.length;
  return h("tr", { id: `lease-${hex(lease.id)}`, class: hex(lease.id) === marked ? "marked" : "" },
    h("th", { scope: "row", class: "mono" }, hex(lease.id)),
    h("td", { "data-label": "Ends in" }, h("span", { class: "number" }, duration(lease.left)), h("span", { class: "quiet" }, ` of ${duration(lease.granted)}`)),
    h("td", { "data-label": "Keys" }, keys.length === 0 ? h("span", { class: "quiet" }, "none") : h("ul", {}, keys, rest > 0 && h("li", { class: "quiet" }, `and ${number(rest)} more`))));
}

export function show(main, marked, signal) {
  const locks = h("tbody");
  const list = h("tbody");
  const found = h("p", { class: "found", role: "status" }, "Loading…");
  const noLocks = h("div");
  const more = h("button", { type: "button", hidden: true, onclick: () => load() }, "More leases");
  const headings = (...titles) => h("thead", {}, h("tr", {}, titles.map((title) => h("th", { scope: "col" }, title))));
  const leases = [];
  let ids = [];

  async function load() {
    more.disabled = true;
    try {
      const next = ids.splice(0, PAGE);
      // A lease may expire before this request.
      const answers = await Promise.all(next.map((id) => describe(id).catch((error) => {
        if (error.denied) throw error;
        return undefined;
      })));
      const known = answers.filter((lease) => lease?.left > 0);
      leases.push(...known);
      const rows = await Promise.all(queues(leases).map((prefix) => queue(prefix, leases).catch(() => undefined)));
      if (signal.aborted) return;
      locks.replaceChildren(...rows.filter(Boolean));
      noLocks.replaceChildren(...(locks.childElementCount === 0 ? [note("Nobody holds a lock or leads an election.")] : []));
      list.append(...known.map((lease) => row(lease, marked)));
      document.getElementById(`lease-${marked}`)?.scrollIntoView({ block: "center" });
    } catch (error) {
      found.replaceChildren(note(error.message, "error"));
    }
    more.disabled = false;
    more.hidden = ids.length === 0;
  }

  async function begin() {
    list.replaceChildren();
    leases.length = 0;
    try {
      ids = ((await call("lease/leases")).leases ?? []).map((lease) => lease.ID);
      found.textContent = ids.length === 0 ? "There are no leases." : plural(ids.length, "lease");
      // Show the lease in the address first.
      ids.sort((a, b) => Number(hex(b) === marked) - Number(hex(a) === marked));
      await load();
    } catch (error) {
      found.replaceChildren(note(error.message, "error"));
    }
  }

  main.append(
    h("header", { class: "title" }, h("h1", {}, "Locks and elections"), h("button", { type: "button", onclick: begin }, "Reload")),
    noLocks, h("table", { class: "cards" }, headings("Name", "Held by", "Waiting"), locks),
    h("h1", {}, "Leases"), found, h("table", { class: "cards" }, headings("Lease", "Ends in", "Keys"), list), more);
  begin();
}
