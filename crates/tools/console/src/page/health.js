// Describes the problems of a cluster, and how to solve them.

import { hex, number, plural, size } from "./dom.js";

/** Maximum normal lag in log entries. Members respond at slightly different times. */
const LAG_MAX = 5000;
/** Fraction of the quota above which a warning is shown. */
const FULL = 0.8;

const list = (members) => members.map((member) => member.name).join(", ");

/** Describes what members or endpoints wait for, in the form of problems. The wait of a spare is none. */
export const waitsOf = (processes) => processes.flatMap(({ name, waits }) => waits.map((wait) => ({
  severity: wait.state === "spare" ? "good" : "warn",
  text: `${name} waits (${wait.state}): ${wait.reason}; way out: ${wait.way_out}`,
})));

/** A leader of etcd has no metric for this state, so it also follows from a leader that answers alone. */
function hasOneCopy(answering, helpers) {
  const [first, ...others] = answering.filter((member) => !member.learner && answering.some(({ id }) => id === member.status.leader));
  const leadsAlone = first && first.status.leader === first.id && others.length === 0;
  return answering.some((member) => member.oneCopy) || (leadsAlone && helpers > 0);
}

/** Returns the problems of a sample, the worst first: `{ severity: "bad" | "warn", text }`. */
export function problems({ members, witnesses }) {
  const found = waitsOf(members).filter(({ severity }) => severity !== "good");
  const add = (severity, text) => found.push({ severity, text });
  const answering = members.filter((member) => member.status);
  const silent = members.filter((member) => !member.status && member.started);
  if (answering.length === 0) {
    return [{ severity: "bad", text: "No member answers. Check that they run, and that this machine reaches their client URLs." }, ...found];
  }
  const voters = [...members, ...witnesses].filter((member) => !member.learner).length;
  const quorum = Math.floor(voters / 2) + 1;
  const helpers = witnesses.filter((witness) => !witness.learner && witness.connected !== false).length;
  const spare = answering.filter((member) => !member.learner).length + helpers - quorum;
  if (hasOneCopy(answering, helpers)) {
    add("bad", "Writes have ONE COPY: the witness stands in for a member with data that is away or behind. Bring that member back.");
  }
  for (const { name, id, cutOff, stalled, learner } of witnesses) {
    if (stalled) add("warn", `The disk of the witness ${name} does not answer, so it can neither vote nor stand in for a member. Check that disk.`);
    else if (cutOff.length > 0) add("warn", `The witness ${name} is not connected to ${list(cutOff)}. Check that it runs, and the network between the peer URLs.`);
    if (learner && !members.some((one) => one.clusterSize)) add("warn", `The witness ${name} has no vote: etcdctl member promote ${hex(id)}.`);
  }
  if (silent.length > 0) {
    const who = `${list(silent)} ${silent.length === 1 ? "does" : "do"} not answer`;
    if (spare < 0) add("bad", `No quorum: ${who}, and nothing can be written. Start ${silent.length === 1 ? "it" : "them"} again, or restore a snapshot if the data is lost.`);
    else if (helpers > 0 && answering.every((member) => member.status.leader === "0")) add("bad", `${who}, and the witness elects no member that lacks writes.`);
    else if (spare === 0) add("warn", `${who}. Writes go on, but the next loss stops them: start ${silent.length === 1 ? "it" : "them"} again.`);
    else add("warn", `${who}. ${plural(spare, "more member")} may be lost before writes stop.`);
  }
  const leaderless = answering.filter((member) => member.status.leader === "0");
  if (leaderless.length > 0 && spare >= 0) {
    add("bad", `${list(leaderless)} ${leaderless.length === 1 ? "knows" : "know"} no leader. An election is going on; if it lasts, check the network between the peer URLs.`);
  }
  for (const member of members.filter((one) => !one.started)) {
    const help = member.learner && members.some((one) => one.clusterSize) ? "With --join it starts by itself." : "Start it with --initial-cluster-state=existing.";
    add("warn", `A member with the peer URL ${member.peer} was added and has not started. ${help}`);
  }
  for (const [alarm, help] of [
    ["NOSPACE", "is out of space and refuses writes. Compact, defragment, then disarm the alarm: etcdctl compaction, etcdctl defrag, etcdctl alarm disarm."],
    ["CORRUPT", "has data that differs from the others. Remove the member, empty its data directory, and add it again."],
  ]) {
    const concerned = members.filter((member) => answering.some((one) => one.status.alarms.some((a) => a.id === member.id && a.alarm === alarm)));
    for (const member of concerned) add("bad", `${member.name} ${help}`);
  }
  const newest = Math.max(...answering.map((member) => member.status.index));
  for (const member of answering) {
    const { applied, size: bytes, quota } = member.status;
    if (newest - applied > LAG_MAX) {
      add("warn", `${member.name} is ${number(newest - applied)} entries behind. If it has not just started, its disk or its network is too slow.`);
    }
    if (quota > 0 && bytes >= quota * FULL) {
      add("warn", `The database of ${member.name} has ${size(bytes)} of at most ${size(quota)}. Compact and defragment it, or raise --quota-backend-bytes.`);
    }
    // Only a member with --join reports the size, and the leader promotes such a learner.
    if (member.learner && !member.clusterSize) {
      add("warn", `${member.name} is a learner and has no vote. Once it has caught up: etcdctl member promote ${hex(member.id)}.`);
    }
  }
  const versions = [...new Set(answering.map((member) => member.status.version))].sort();
  if (versions.length > 1) add("warn", `The members run different versions (${versions.join(", ")}). Finish the upgrade.`);
  return found.sort((a, b) => (a.severity === "bad" ? 0 : 1) - (b.severity === "bad" ? 0 : 1));
}
