// Keys and values are bytes. They are stored as strings with one character for each byte. Such strings compare in the
// order of etcd's keys, and `atob` and `btoa` convert them.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();

export const toBase64 = (bytes) => btoa(bytes);
export const fromBase64 = (text) => atob(text ?? "");
const toArray = (bytes) => Uint8Array.from(bytes, (c) => c.charCodeAt(0));

export function fromText(text) {
  let bytes = "";
  for (const byte of encoder.encode(text)) bytes += String.fromCharCode(byte);
  return bytes;
}

/** Decodes UTF-8. Returns undefined if the bytes are invalid. */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return undefined;
  }
}

const escaped = (bytes) => bytes.replace(/[^]/g, (c) => `\\x${c.charCodeAt(0).toString(16).padStart(2, "0")}`);

/** What would not be seen, or would be taken for something else: controls, unusual spaces, spaces at an edge or in a row, and `\x`. */
const UNCLEAR = /[\p{C}\p{Default_Ignorable_Code_Point}]|[^\S ]|(?<=^|[ /]) | (?=$|[ /])|\\(?=x[0-9a-fA-F]{2})/gu;

/** Returns printable text, which `parse` turns into the same bytes. So different keys look different. */
export function show(bytes) {
  const text = toText(bytes);
  if (text !== undefined) return text.replace(UNCLEAR, (c) => escaped(fromText(c)));
  return bytes.replace(new RegExp(`${UNCLEAR.source}|[\\x80-\\xff]`, "gu"), escaped);
}

/** Parses a key that the user typed. `\xNN` is a byte. */
export const parse = (typed) => fromText(typed).replace(/\\x([0-9a-fA-F]{2})/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

/** The first key after all keys that begin with `prefix`. */
export function prefixEnd(prefix) {
  for (let at = prefix.length - 1; at >= 0; at -= 1) {
    const code = prefix.charCodeAt(at);
    if (code < 255) return prefix.slice(0, at) + String.fromCharCode(code + 1);
  }
  return "\0";
}

/** Encodes bytes for the address of the page. */
export const toPath = (bytes) => bytes.replace(/[^A-Za-z0-9/._~:@!$&'()*+,;=-]/g,
  (c) => `%${c.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`);
export const fromPath = (path) => path.replace(/%([0-9A-Fa-f]{2})/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

export function toHex(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const part = bytes.slice(at, at + 16);
    const digits = [...part].map((c) => c.charCodeAt(0).toString(16).padStart(2, "0"));
    const text = part.replace(/[^\x20-\x7e]/g, "·");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits.slice(0, 8).join(" ").padEnd(23)}  ${digits.slice(8).join(" ").padEnd(23)}  ${text}`);
  }
  return lines.join("\n");
}
