// Reads earlier versions of a key that are not compacted.

import { ApiError, range, watch } from "./api.js";
import { toBase64 } from "./bytes.js";

/** Time without a response after which a watcher has delivered the whole history, in milliseconds. */
const QUIET = 1500;

/** Returns the version before this one, or undefined if it was compacted. */
export async function previous(key, version) {
  try {
    const { kvs } = await range(key, undefined, { revision: version.modified - 1 });
    return kvs[0];
  } catch (error) {
    if (error.compacted) return undefined;
    throw error;
  }
}

/**
 * Returns the last deletion of a key up to a revision, followed by the version that was deleted. Returns an empty list
 * if there is no deletion. Only a watcher finds deletions. It reads the history of the whole cluster, so that this
 * function is only called at the user's request.
 */
export async function deletions(key, until) {
  let start = 1;
  for (;;) {
    const stop = new AbortController();
    let compacted = 0;
    /** @type {{ modified: number, previous?: object } | undefined} */
    let last;
    let timer;
    const wait = () => {
      clearTimeout(timer);
      timer = setTimeout(() => stop.abort(), QUIET);
    };
    try {
      await watch({ key: toBase64(key), start_revision: start, filters: ["NOPUT"], prev_kv: true }, stop.signal, (answer) => {
        wait();
        if (answer.canceled) {
          compacted = answer.compacted;
          if (compacted === 0) throw new ApiError(9, answer.reason);
          stop.abort();
        }
        for (const event of answer.events) {
          if (event.modified <= until) last = event;
          else stop.abort();
        }
      });
    } catch (error) {
      if (error.name !== "AbortError") throw error;
    } finally {
      clearTimeout(timer);
      stop.abort();
    }
    if (compacted > start) {
      start = compacted;
      continue;
    }
    if (!last) return [];
    const deletion = { key, value: "", deleted: true, modified: last.modified, version: 0 };
    const deleted = last.previous ?? await previous(key, deletion);
    return deleted ? [deletion, deleted] : [deletion];
  }
}
