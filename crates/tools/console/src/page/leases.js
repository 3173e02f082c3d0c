// The view of leases and their keys. It also shows locks and elections, which use leases.

import { call } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { duration, h, hex, note, number, plural, update } from "./dom.js";
import { link, lockRow, prefixesOf } from "./locks.js";

/** Number of leases that are requested at once, and that are listed at first. */
const PAGE = 100;
/** Number of leases that are searched for locks at first. */
const SEARCHED = 1000;
/** Maximum number of keys that are shown for a lease. */
const KEYS = 20;
/** Shortest pause between two readings, in milliseconds. */
const INTERVAL = 2000;
/** The pause is at least this multiple of a reading's duration, so that many leases do not keep the members busy. */
const PAUSE_FACTOR = 10;

const pauseAfter = (begun) => Math.min(60_000, Math.max(INTERVAL, PAUSE_FACTOR * (Date.now() - begun)));

/** Returns a lease with its keys. A lease whose keys are unknown has an `error`. */
async function describe(id) {
  try {
    const lease = await call("lease/timetolive", { ID: id, keys: true });
    return { id, left: Number(lease.TTL ?? 0), granted: Number(lease.grantedTTL ?? 0), keys: (lease.keys ?? []).map(fromBase64) };
  } catch (error) {
    return { id, error, keys: [] };
  }
}

/** Reads up to `count` leases, the marked one first. Returns them with the number of all. */
async function read(marked, count, signal) {
  const ids = ((await call("lease/leases")).leases ?? []).map((lease) => lease.ID).sort();
  ids.sort((a, b) => Number(hex(b) === marked) - Number(hex(a) === marked));
  const leases = [];
  while (leases.length < Math.min(count, ids.length) && !signal.aborted) {
    leases.push(...await Promise.all(ids.slice(leases.length, leases.length + PAGE).map(describe)));
  }
  // A lease may have ended meanwhile.
  return { leases: leases.filter((lease) => !(lease.left < 0)), total: ids.length, unread: ids.length - leases.length, error: undefined };
}

/** Returns the rows of the locks, and the reasons why there may be more. */
async function findLocks({ leases, unread }) {
  const rows = await Promise.allSettled(prefixesOf(leases).map((prefix) => lockRow(prefix, leases)));
  const errors = [...leases.flatMap((lease) => lease.error ?? []), ...rows.filter((one) => one.status === "rejected").map((one) => one.reason)];
  const gaps = [...new Set(errors.map((error) => error.message))];
  if (unread > 0) gaps.push(`${plural(unread, "lease")} have not been searched yet`);
  return { rows: rows.flatMap((one) => (one.status === "fulfilled" && one.value) || []), gaps };
}

function row(lease, marked) {
  const keys = lease.keys.slice(0, KEYS).map((key) => h("li", {}, link(key)));
  const rest = lease.keys.length - keys.length;
  return h("tr", { id: `lease-${hex(lease.id)}`, class: hex(lease.id) === marked ? "marked" : "" },
    h("th", { scope: "row", class: "mono" }, hex(lease.id)),
    h("td", { "data-label": "Ends in" }, lease.error ? "–" : [h("span", { class: "number" }, duration(lease.left)), h("span", { class: "quiet" }, ` of ${duration(lease.granted)}`)]),
    h("td", { "data-label": "Keys" }, keys.length === 0 ? h("span", { class: "quiet" }, lease.error?.message ?? "none") : h("ul", {}, keys, rest > 0 && h("li", { class: "quiet" }, `and ${number(rest)} more`))));
}

export function show(main, marked, signal) {
  const locks = h("tbody");
  const list = h("tbody");
  const found = h("p", { class: "found", role: "status" }, "Loading…");
  const notes = h("div");
  const more = h("button", { type: "button", hidden: true, onclick: () => { pages += 1; refresh(); } }, "More leases");
  const headings = (...titles) => h("thead", {}, h("tr", {}, titles.map((title) => h("th", { scope: "col" }, title))));
  let pages = 1;
  let asked = 0;
  let reading;
  let nextReading = 0;
  let pause = INTERVAL;

  /** Draws the present state of the known locks. `readsLeases` also finds new ones, which takes a request for each lease. */
  async function refresh(readsLeases = true) {
    const own = ++asked;
    if (readsLeases) {
      const begun = Date.now();
      reading = read(marked, pages * SEARCHED, signal).catch((error) => ({ leases: [], total: 0, unread: 0, error }));
      await reading;
      nextReading = Date.now() + pauseAfter(begun);
    }
    const [answer, begun] = [await reading, Date.now()];
    const { rows, gaps } = await findLocks(answer);
    pause = pauseAfter(begun);
    if (own !== asked || signal.aborted) return;
    if (answer.error) gaps.push(`the leases cannot be listed: ${answer.error.message}`);
    update(locks, rows);
    update(notes, gaps.length > 0 ? note(`This list of locks is incomplete: ${gaps.join("; ")}`, "warn") : rows.length === 0 && note("Nobody holds a lock or leads an election."));
    update(found, answer.error ? "" : answer.total === 0 ? "There are no leases." : plural(answer.total, "lease"));
    update(list, answer.leases.slice(0, pages * PAGE).map((lease) => row(lease, marked)));
    more.hidden = answer.total <= pages * PAGE;
    if (own === 1) document.getElementById(`lease-${marked}`)?.scrollIntoView({ block: "center" });
  }

  main.append(
    h("header", { class: "title" }, h("h1", {}, "Locks and elections"), h("button", { type: "button", onclick: () => refresh() }, "Reload")),
    notes, h("table", { class: "cards" }, headings("Name", "Held by", "Waiting"), locks),
    h("h1", {}, "Leases"), found, h("table", { class: "cards" }, headings("Lease", "Ends in", "Keys"), list), more);

  (async () => {
    while (!signal.aborted) {
      if (!document.hidden || asked === 0) await refresh(Date.now() >= nextReading);
      await new Promise((resolve) => { setTimeout(resolve, pause); });
    }
  })();
}
