// Reads the permissions of users and roles.

import { call, session } from "./api.js";
import { fromBase64, prefixEnd, show } from "./bytes.js";

/** Describes the key range of a permission. */
function title(start, end) {
  if (end === "") return show(start);
  if (start === "\0" && end === "\0") return "all keys";
  if (end === "\0") return `${show(start)} and all keys behind it`;
  return end === prefixEnd(start) ? `${show(start)}…` : `${show(start)} to ${show(end)}`;
}

/** Returns the permissions of a role: the range, its description, and whether it permits reads and writes. */
export async function ofRole(role) {
  const { perm = [] } = await call("auth/role/get", { role });
  return perm.map(({ permType = "READ", key, range_end: end }) => ({
    role,
    start: fromBase64(key),
    // The range of a single key ends before the next possible key.
    end: end ? fromBase64(end) : `${fromBase64(key)}\0`,
    title: title(fromBase64(key), fromBase64(end)),
    read: permType !== "WRITE",
    write: permType !== "READ",
  }));
}

export const rolesOf = async (name) => (await call("auth/user/get", { name })).roles ?? [];

/** Returns the permissions of the user that the console is logged in as. */
export async function permitted(user = session.user) {
  if (!user) return [];
  const roles = await rolesOf(user);
  if (roles.includes("root")) return [{ role: "root", start: "\0", end: "\0", title: "all keys", read: true, write: true }];
  return (await Promise.all(roles.map(ofRole))).flat();
}

export const covers = ({ start, end }, key) => key >= start.replace(/^\0$/, "") && (end === "\0" || key < end);
