// Lists the keys below a prefix as folders and keys, one page at a time.
//
// etcd has no folders. The listing reads keys up to the first one in a folder, and continues after the folder. A folder
// with a million keys therefore needs only one request. The number of its keys is the difference between the counts in
// two responses. All requests read the same revision.

import { range } from "./api.js";
import { prefixEnd } from "./bytes.js";

/** Number of entries on a page. */
const PAGE = 200;
/** Number of keys in a request after a key. */
const MANY = 500;
/** Number of keys in a request after a folder. Another folder often follows, and most of its keys are skipped. */
const FEW = 20;

export class Listing {
  /**
   * Lists `[start, end)`. Names end at the first separator after the prefix. Without a separator, there are no folders.
   */
  constructor(prefix, separator, start = prefix, end = prefixEnd(prefix)) {
    this.prefix = prefix;
    this.separator = separator;
    this.end = end;
    /** @type {number | undefined} */
    this.total = undefined;
    Object.assign(this, { next: start, limit: FEW, done: false, open: undefined });
  }

  /** Returns the folder of a key, or undefined if the key is directly below the prefix. */
  #folder(key) {
    if (this.separator === "") return undefined;
    // A separator directly after the prefix belongs to the name.
    const at = key.indexOf(this.separator, this.prefix.length + 1);
    return at < 0 ? undefined : key.slice(0, at + this.separator.length);
  }

  /**
   * Reads the next page. Calls `add` with each entry, which is a key or `{ folder }`. The number of keys in a folder is
   * only known after the next request. That request calls the folder's `counted`.
   */
  async page(add) {
    let added = 0;
    while (!this.done && added < PAGE) {
      const answer = await this.#read();
      let rest = answer.count;
      if (this.open) this.#close(this.unseen - rest);
      for (const kv of answer.kvs) {
        rest -= 1;
        const folder = this.#folder(kv.key);
        if (folder !== undefined && folder === this.open?.folder) {
          this.open.count += 1;
          continue;
        }
        if (this.open) this.#close(0);
        const entry = folder === undefined ? kv : { folder, count: 1 };
        if (folder !== undefined) this.open = entry;
        add(entry);
        added += 1;
      }
      this.unseen = rest;
      const last = answer.kvs.at(-1)?.key;
      this.done = !answer.more || last === undefined;
      this.limit = this.open ? FEW : MANY;
      this.next = this.open ? prefixEnd(this.open.folder) : `${last}\0`;
      if (this.done && this.open) this.#close(0);
    }
  }

  /** Completes the current folder. `behind` is the number of its keys that were not read. */
  #close(behind) {
    this.open.counted?.(this.open.count + behind);
    this.open = undefined;
  }

  async #read() {
    const options = { limit: this.limit, keys_only: true, revision: this.revision };
    let answer;
    try {
      answer = await range(this.next, this.end, options);
    } catch (error) {
      if (!error.compacted) throw error;
      answer = await range(this.next, this.end, { ...options, revision: undefined });
      this.revision = undefined;
      this.unseen = answer.count;
    }
    this.revision ??= answer.revision;
    this.total ??= answer.count;
    return answer;
  }
}
