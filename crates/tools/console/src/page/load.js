// The view of the load of all members: the heaviest clients, prefixes and keys, and the slowest requests.

import { ApiError, compute } from "./api.js";
import { fromBase64, fromText, show as text, toPath } from "./bytes.js";
import { h, meter, note, number, short, size, table, time, update } from "./dom.js";

/** @typedef {Record<"weight" | "requests" | "bytesIn" | "bytesOut" | "historyReads" | "meanMicros" | "errors" | "watchers" | "lag", number>} Load */
/** @typedef {Record<"user" | "address" | "agent" | "member", string>} Client */
/** @typedef {{ name: string, micros: number }} Stage */
/** @typedef {{ name: string, load: Load }} KeyLoad */
/** @typedef {{ name: string, code: number, message: string }} Missing */
/** @typedef {{ startMillis: number, micros: number, method: string, client: Client, key: string, isRange: boolean, error: string, stages: Stage[] }} Slow */
/**
 * @typedef {{ answered: number, missing: Missing[], total: Load, clients: { client: Client, prefix: string, load: Load }[],
 *   prefixes: KeyLoad[], keys: KeyLoad[], slowest: Slow[] }} Report
 */

/** Time between two requests, in milliseconds. */
const INTERVAL = 2000;
const COLUMNS = ["Share", "Requests/s", "In/s", "Out/s", "Mean time", "Errors", "Watchers"];

let period = "minute";

/** Escapes text that a client has chosen. */
const safe = (chosen) => text(fromText(chosen));
const milliseconds = (micros) => `${micros < 1000 ? (micros / 1000).toFixed(2) : short(micros / 1000)} ms`;
const link = (view, name) => h("a", { class: "key", href: `#${view}/${toPath(fromBase64(name))}` }, text(fromBase64(name)));

/** @type {(load: Load, total: Load) => unknown[]} */
const figures = (load, total) => [
  meter(load.weight / total.weight), short(load.requests), size(load.bytesIn), size(load.bytesOut),
  load.requests > 0 ? milliseconds(load.meanMicros) : "–",
  h("span", { class: load.errors > 0 ? "bad" : "quiet" }, number(load.errors)),
  [h("span", { class: load.watchers > 0 ? "" : "quiet" }, number(load.watchers), load.lag > 0 && h("small", { class: "warn" }, ` ${number(load.lag)} behind`)),
    load.historyReads > 0 && h("small", { class: "quiet" }, `${short(load.historyReads)} reads of history/s`)],
];

/** @type {(client: Client) => unknown[]} */
const who = ({ user, address, agent, member }) => [
  user && h("b", {}, `${safe(user)} `), h("span", { class: "mono" }, address),
  h("small", { class: "quiet" }, [safe(agent), `at ${safe(member)}`].filter(Boolean).join(" · ")),
];

/**
 * Draws the stages of a request as a bar, and names them with their times.
 * @param {Slow} request
 */
function stages(request) {
  const taken = request.stages.map((stage, at) => ({ ...stage, kind: `stage-${at % 4}` })).filter(({ micros }) => micros > 0);
  const parts = taken.map(({ micros, kind }) => {
    const part = h("span", { class: kind });
    part.style.flexGrow = micros;
    return part;
  });
  return [h("div", { class: "stages" }, parts), h("small", {}, taken.map(({ name, micros, kind }) => [h("span", { class: `legend ${kind}` }, `${name} ${milliseconds(micros)}`), " "]))];
}

/** @param {Missing} member */
function missing({ name, code, message }) {
  const error = new ApiError(code, message);
  if (error.unimplemented) return note(`${safe(name)} runs etcd, which does not record its load.`, "warn");
  return note(`${safe(name)}: ${error.denied ? "this view needs the role root, because it shows keys." : error.message}`, "error");
}

/** @param {Report} found */
function content(found) {
  const notes = found.missing.map(missing);
  if (found.answered === 0) return notes;
  const { total } = found;
  const keys = (title, name, view) => [h("h1", {}, title),
    table(name, [name === "keys" ? "Key" : "Prefix", ...COLUMNS], found[name].map((row) => [link(view, row.name), ...figures(row.load, total)]))];
  return [
    notes,
    h("p", { class: "found" }, `${short(total.requests)} requests/s · ${size(total.bytesIn)}/s in · ${size(total.bytesOut)}/s out · ${number(total.errors)} errors · ${number(total.watchers)} watchers`),
    h("h1", {}, "Clients"),
    table("clients", ["Client", "Main prefix", ...COLUMNS], found.clients.map((row) => [who(row.client), row.prefix ? link("live", row.prefix) : "–", ...figures(row.load, total)])),
    found.prefixes.length > 0 && [keys("Prefixes", "prefixes", "live"), keys("Keys", "keys", "keys")],
    h("h1", {}, "Slowest requests"),
    table("slowest", ["Request", "Client", "Started", "Time", "Stages"], found.slowest.map((request) => [
      [`${request.method} `, link(request.isRange ? "size" : "keys", request.key), request.isRange && "…", request.error && h("small", { class: "bad" }, safe(request.error))],
      who(request.client), time(request.startMillis), milliseconds(request.micros), stages(request)])),
  ];
}

/** @type {(main: HTMLElement, path: string, signal: AbortSignal) => void} */
export function show(main, _path, signal) {
  const place = h("div", { class: "load" }, note("Asking the members…"));
  let paused = false;
  let asked = 0;
  async function refresh() {
    const own = ++asked;
    const children = await compute("load", { period }, signal).then(content, (error) => note(error.message, "error"));
    if (own === asked && !signal.aborted) update(place, children);
  }
  const choice = h("select", { "aria-label": "Period", onchange: () => { period = choice.value; refresh(); } },
    h("option", {}, "minute"), h("option", {}, "hour"));
  choice.value = period;
  const pause = h("button", { type: "button", "aria-pressed": "false", onclick: () => {
    paused = !paused;
    pause.textContent = paused ? "Continue" : "Pause";
    pause.ariaPressed = String(paused);
  } }, "Pause");
  main.append(h("div", { class: "search" }, h("label", {}, "The last ", choice), pause), place);

  (async () => {
    while (!signal.aborted) {
      if (!paused && (!document.hidden || asked === 0)) await refresh();
      await new Promise((resolve) => { setTimeout(resolve, INTERVAL); });
    }
  })();
}
