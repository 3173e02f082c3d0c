// Calls etcd's JSON API through the local process.

import { fromBase64, toBase64 } from "./bytes.js";

const NO_USER = "etcdserver: user name is empty";
const EXPLANATIONS = new Map([
  ["context deadline exceeded", "The cluster did not answer in time."],
  [NO_USER, "Authentication is enabled. Start etcdctl console again with --user."],
]);

/** An error of etcd or of the connection to it. `code` is the gRPC status code. */
export class ApiError extends Error {
  constructor(code, message) {
    const text = message.replace(/^rpc error: code = \w+ desc = /, "");
    super(EXPLANATIONS.get(text) ?? text);
    this.code = code;
    /** Whether the cluster wants a user, and the console has none. */
    this.anonymous = text === NO_USER;
  }

  get denied() {
    return this.code === 7 || this.code === 16 || this.anonymous;
  }

  get unimplemented() {
    return this.code === 12;
  }

  get compacted() {
    return this.message.includes("has been compacted");
  }
}

const GONE = "etcdctl console has ended. Start it again and open its new address.";

/** The duration of a call in milliseconds, as the local process measured it. */
const taken = (response) => Number(/dur=([\d.]+)/.exec(response.headers.get("server-timing"))?.[1]);

async function send(path, body, options) {
  let response;
  try {
    response = await fetch(path, body === undefined ? options : { method: "POST", body: JSON.stringify(body), ...options });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, GONE);
  }
  if (response.status === 403 && !response.headers.get("content-type")?.includes("json")) throw new ApiError(0, GONE);
  if (!response.ok) {
    const { code, message } = await response.json();
    throw Object.assign(new ApiError(code, message ?? `HTTP status ${response.status}`), { taken: taken(response) });
  }
  return response;
}

/** Makes a call. `member` is the ID of the member that must respond. Without it, any member may respond. */
export async function call(method, body = {}, member = undefined) {
  const response = await send(member === undefined ? `v3/${method}` : `members/${member}/v3/${method}`, body);
  return Object.defineProperty(await response.json(), "taken", { value: taken(response) });
}

/** Requests something that the local process computes. */
export const compute = (name, body, signal = undefined) => send(`console/${name}`, body, { signal }).then((response) => response.json());

/** Whether the cluster has no quorum, so that only serializable reads succeed. The sampler updates it, and resolves `known` with its first sample. */
export const quorum = { lost: false, known: Promise.withResolvers() };

export const session = await send("session").then((response) => response.json());

/** Returns the lines of a member's metrics page with these names. */
export const metrics = (member, names) => send(`members/${member}/metrics?names=${names.join(",")}`).then((response) => response.text());

const linesOf = (page, name) => page.split("\n").filter((line) => /^[^{ ]+/.exec(line)?.[0] === name);

/** Returns the sum of a metric's samples, if the page has any. */
export function sumOf(page, name) {
  const values = linesOf(page, name).map((line) => Number(line.slice(line.lastIndexOf(" "))));
  return values.length > 0 ? values.reduce((sum, value) => sum + value) : undefined;
}

const unescaped = (value) => value.replaceAll(/\\(.)/g, (_, escaped) => (escaped === "n" ? " " : escaped));

/** Returns an object with the labels for each sample of a metric. */
export function labelsOf(page, name) {
  return linesOf(page, name).map((line) => Object.fromEntries(
    [...line.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map(([, label, value]) => [label, unescaped(value)])));
}

function readable(kv) {
  return {
    key: fromBase64(kv.key),
    value: fromBase64(kv.value),
    created: Number(kv.create_revision ?? 0),
    modified: Number(kv.mod_revision ?? 0),
    version: Number(kv.version ?? 0),
    lease: kv.lease ?? "0",
  };
}

/** Reads through the quorum. If the sampler finds out meanwhile that there is none, reads from one member. */
function readOrFallBack(body) {
  const read = call("kv/range", body);
  const again = () => (quorum.lost ? call("kv/range", { ...body, serializable: true }) : read);
  const decided = quorum.known.promise.then(again).catch(again);
  return Promise.any([read, decided]).catch(({ errors }) => Promise.reject(errors.at(-1)));
}

/** Reads the keys in `[key, end)`, or one key if there is no `end`. */
export async function range(key, end, options = {}) {
  const body = { key: toBase64(key || "\0"), serializable: quorum.lost, ...(end === undefined ? {} : { range_end: toBase64(end) }), ...options };
  const answer = await (body.serializable ? call("kv/range", body) : readOrFallBack(body));
  return {
    kvs: (answer.kvs ?? []).map(readable),
    more: answer.more === true,
    count: Number(answer.count ?? 0),
    revision: Number(answer.header?.revision ?? 0),
  };
}

/** Watches until the signal is aborted. Calls `on` with each response, after decoding its events. */
export async function watch(request, signal, on) {
  const response = await send("v3/watch", { create_request: request }, { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) {
      const { result, error } = JSON.parse(line);
      if (error) throw new ApiError(error.code, error.message);
      on({
        created: result.created === true,
        canceled: result.canceled === true,
        reason: result.cancel_reason ?? "",
        compacted: Number(result.compact_revision ?? 0),
        revision: Number(result.header?.revision ?? 0),
        events: (result.events ?? []).map((event) => ({
          deleted: event.type === "DELETE",
          previous: event.prev_kv && readable(event.prev_kv),
          ...readable(event.kv),
        })),
      });
    }
  }
}
