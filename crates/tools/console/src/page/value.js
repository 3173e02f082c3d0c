// The forms in which a value can be shown.

import { compute } from "./api.js";
import { toBase64, toHex, toText } from "./bytes.js";

/** Number of bytes above which the values of a list are sent in another request. */
const BATCH_BYTES = 2_000_000;

function json(bytes) {
  const text = toText(bytes);
  if (text === undefined || !/^\s*[[{]/.test(text)) return undefined;
  try {
    JSON.parse(text);
    return indent(text);
  } catch {
    return undefined;
  }
}

/** Indents valid JSON. Numbers are copied as text, because they may have more digits than JavaScript supports. */
function indent(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  return text.match(/"(?:[^"\\]|\\.)*"|[[{]\s*[\]}]|[^\s"[\]{},:]+|[[\]{},:]/g).map((token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + line();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return line() + token;
    }
    if (token === ",") return token + line();
    return token === ":" ? ": " : token.length > 1 && /^[[{]/.test(token) ? token.replace(/\s/g, "") : token;
  }).join("");
}

/** Whether a value is worth sending to the local process, which decides whether it is an object of Kubernetes. */
const mayBeObject = (bytes) => /^(k8s\0|\0k8s)/.test(bytes) || bytes.includes("\x12\x06Secret")
  || (/^(\s*\{|\xd9\xd9\xf7)/.test(bytes) && bytes.includes("apiVersion"));

/**
 * Reads a value. `forms` are the names of its forms, the most readable one first, and `format` returns one of them.
 * A Secret is `masked` unless `reveal` is set. It then has no other form, because these would show its content.
 * @param {string} bytes
 * @param {{ revision?: number, reveal?: boolean }} options
 * @returns {Promise<{ masked: boolean, forms: string[], format: (form: string) => string }>}
 */
export async function read(bytes, options) {
  const object = mayBeObject(bytes) ? await compute("kubernetes/object", { value: toBase64(bytes), ...options }) : null;
  const masked = object?.masked === true;
  const texts = { Kubernetes: object?.yaml.slice(0, -1), JSON: json(bytes), Text: toText(bytes) };
  return {
    masked,
    forms: masked ? ["Kubernetes"] : [...Object.keys(texts).filter((form) => texts[form] !== undefined), "Hex"],
    format: (form) => texts[form] ?? toHex(bytes),
  };
}

function beginning(bytes) {
  const text = toText(bytes.slice(0, 200)) ?? toText(bytes.slice(0, 197));
  return text === undefined ? `${bytes.length} bytes` : text.replace(/\s+/g, " ");
}

/**
 * Returns a short description of each value, for lists: the kind and name of an object, or the beginning of the text.
 * @param {string[]} values
 * @returns {Promise<string[]>}
 */
export async function summaries(values) {
  const found = values.map(beginning);
  const waiting = [...values.keys()].filter((at) => mayBeObject(values[at]));
  while (waiting.length > 0) {
    let bytes = 0;
    const last = waiting.findIndex((at) => (bytes += values[at].length) > BATCH_BYTES);
    const batch = waiting.splice(0, last < 0 ? waiting.length : last + 1);
    // Without an answer only the size is shown: the value may be a Secret.
    const titles = await compute("kubernetes/titles", batch.map((at) => toBase64(values[at]))).catch(() => batch.map((at) => `${values[at].length} bytes`));
    batch.forEach((at, index) => { found[at] = titles[index] ?? found[at]; });
  }
  return found;
}
