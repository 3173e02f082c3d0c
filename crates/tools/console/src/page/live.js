// The view of events, which are shown as they arrive.

import { ApiError, watch } from "./api.js";
import { fromPath, parse, prefixEnd, show as text, toBase64, toPath } from "./bytes.js";
import { h, note, number, short, time } from "./dom.js";
import { summaries } from "./value.js";

/** Number of events that are shown. Older ones are only counted. */
const SHOWN = 500;
/** Time between two attempts to reach the cluster, in milliseconds. */
const RETRY = 1000;

export function show(main, path, signal) {
  const prefix = fromPath(path);
  const state = { count: 0, drawn: 0, pausedAt: 0, events: [], paused: false, reading: false, times: [], next: 0, message: "Connecting…" };
  const input = h("input", { value: text(prefix), placeholder: "all keys", "aria-label": "Prefix to watch", spellcheck: "false", autocomplete: "off", autocapitalize: "off" });
  const pause = h("button", { type: "button", "aria-pressed": "false", onclick: () => {
    state.paused = !state.paused;
    state.pausedAt = state.count;
    pause.textContent = state.paused ? "Continue" : "Pause";
    pause.ariaPressed = String(state.paused);
  } }, "Pause");
  const figures = h("p", { class: "found", role: "status" });
  const list = h("tbody");
  main.append(
    h("h1", { class: "hidden" }, "Live"),
    h("form", { class: "search", onsubmit: (event) => { event.preventDefault(); location.hash = `live/${toPath(parse(input.value))}`; } },
      h("label", {}, "Prefix ", input), h("button", {}, "Watch"), pause),
    figures,
    h("div", { class: "scroll" }, h("table", { class: "events" },
      h("thead", {}, h("tr", {}, ["Time", "Revision", "Event", "Key", "Value"].map((title) => h("th", { scope: "col" }, title)))), list)));

  const row = (event, summary) => h("tr", { class: event.deleted ? "deleted" : "" },
    h("td", { class: "quiet" }, time(event.at)),
    h("td", { class: "number" }, number(event.modified)),
    h("td", {}, h("span", { class: `tag ${event.deleted ? "bad" : event.version === 1 ? "good" : ""}` }, event.deleted ? "delete" : event.version === 1 ? "create" : "change")),
    h("td", {}, h("a", { class: "key", href: `#keys/${toPath(event.key)}` }, text(event.key))),
    h("td", { class: "summary" }, summary));

  /** Draws at most once for each frame of the screen, regardless of the number of events. */
  async function draw() {
    if (signal.aborted) return;
    requestAnimationFrame(draw);
    const now = Date.now();
    while (state.times.length > 0 && state.times[0].at < now - 5000) state.times.shift();
    const rate = state.times.reduce((sum, { count }) => sum + count, 0) / 5;
    const line = state.message || (state.count === 0 && "Waiting for events…") || `${number(state.count)} events · ${short(rate)}/s${state.paused ? ` · paused, ${number(state.count - state.pausedAt)} not shown` : ""}`;
    if (figures.textContent !== line) figures.textContent = line;
    if (state.paused || state.reading || state.drawn === state.count) return;
    // Create only the new rows.
    const fresh = state.events.slice(-Math.min(SHOWN, state.count - state.drawn));
    state.drawn = state.count;
    state.reading = true;
    const values = await summaries(fresh.map((event) => event.value));
    state.reading = false;
    list.prepend(...fresh.map((event, at) => row(event, values[at])).reverse());
    while (list.childElementCount > SHOWN) list.lastElementChild.remove();
  }

  function receive(answer) {
    state.message = "";
    if (answer.canceled) {
      if (answer.compacted === 0) throw new ApiError(answer.reason.includes("permission denied") ? 7 : 14, answer.reason || "The server ended the watch.");
      list.prepend(h("tr", {}, h("td", { colspan: 5 }, note(`Events up to revision ${number(answer.compacted)} were missed: their revisions were compacted.`, "error"))));
      state.next = answer.compacted;
      return;
    }
    if (answer.events.length === 0) {
      // Keep an earlier `next`: a watcher that reads history sends its first response before its events.
      state.next ||= answer.revision + 1;
      return;
    }
    const at = Date.now();
    for (const event of answer.events) state.events.push({ ...event, at });
    state.count += answer.events.length;
    state.times.push({ at, count: answer.events.length });
    state.next = answer.events.at(-1).modified + 1;
    if (state.events.length > 2 * SHOWN) state.events.splice(0, state.events.length - SHOWN);
  }

  /** Watches until the view is closed. After an interruption, continues with the revision after the last event. */
  async function follow() {
    while (!signal.aborted) {
      try {
        await watch({ key: toBase64(prefix || "\0"), range_end: toBase64(prefixEnd(prefix)), start_revision: state.next || undefined }, signal, receive);
      } catch (error) {
        if (signal.aborted) return;
        state.message = error.message;
        if (error.denied) return;
      }
      await new Promise((resolve) => { setTimeout(resolve, RETRY); });
    }
  }

  follow();
  draw();
}
