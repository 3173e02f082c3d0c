// Requests the status of all members at regular intervals, and keeps the latest samples.

import { call, compute, labelsOf, metrics, quorum, sumOf } from "./api.js";

/** Time between two samples in milliseconds. */
const INTERVAL = 2000;
/** Number of samples that are kept: five minutes. */
const KEPT = 150;
/** Time without samples after which the page must have been hidden, in milliseconds. */
export const GAP = 10_000;
const READS = "etcd_mvcc_range_total";
const QUOTA = "etcd_server_quota_backend_bytes";
const WAITING = "ferrite_member_waiting";
const SIZE = "ferrite_cluster_size";
const OUTSIDE = "ferrite_outside_member";
const HAS_LEADER = "etcd_server_has_leader";
const PEERS = "etcd_network_active_peers";
const WITNESS_STALLED = "ferrite_witness_disk_stalled";
const SEVERITIES = { critical: "bad", warning: "warn", info: "good" };

const isWitness = (listed) => !listed.clientURLs?.length && listed.name?.endsWith("+witness");
const byName = (a, b) => (a.name ?? "").localeCompare(b.name ?? "", "en", { numeric: true });

/** All samples, the newest last. */
export const samples = [];
export const latest = () => samples.at(-1);
const listeners = new Set();

/** Calls `listener` after each sample until the signal is aborted. */
export function onSample(listener, signal) {
  listeners.add(listener);
  signal?.addEventListener("abort", () => listeners.delete(listener));
}

function readStatus(status) {
  const alarms = (status.errors ?? []).flatMap((error) => {
    const found = /memberID:(\d+)\s+alarm:(\w+)/.exec(error);
    return found ? [{ id: found[1], alarm: found[2] }] : [];
  });
  return {
    version: status.version,
    size: Number(status.dbSize ?? 0),
    used: Number(status.dbSizeInUse ?? 0),
    quota: Number(status.dbSizeQuota ?? 0),
    index: Number(status.raftIndex ?? 0),
    applied: Number(status.raftAppliedIndex ?? status.raftIndex ?? 0),
    term: Number(status.raftTerm ?? 0),
    leader: status.leader ?? "0",
    revision: Number(status.header?.revision ?? 0),
    alarms,
  };
}

function describe(listed) {
  return {
    id: listed.ID,
    name: listed.name || `member ${BigInt(listed.ID).toString(16)}`,
    address: (listed.clientURLs ?? []).join(", "),
    peer: (listed.peerURLs ?? []).join(", "),
    learner: listed.isLearner === true,
    started: Boolean(listed.clientURLs?.length),
    waits: [],
  };
}

async function askStatus(member) {
  try {
    const status = await call("maintenance/status", {}, member.id);
    if (status.header?.member_id !== member.id) throw new Error("its address leads to another member");
    member.status = readStatus(status);
  } catch (error) {
    member.error = error.message;
    member.refusal = error.denied ? error : undefined;
  }
}

/**
 * Measures a linearizable read, which has the latency that clients see. A denied read counts too, because permissions
 * are checked after the quorum has responded.
 */
async function read(member) {
  try {
    member.latency = (await call("kv/range", { key: btoa("health") }, member.id)).taken;
  } catch (error) {
    if (error.anonymous) member.refusal = error;
    if (error.denied) member.latency = error.taken;
    else member.readError = error.message;
  }
}

async function readMetrics(member) {
  const page = await metrics(member.id, [READS, QUOTA, WAITING, SIZE, OUTSIDE, HAS_LEADER, PEERS, WITNESS_STALLED]).catch(() => "");
  member.reads = sumOf(page, READS);
  // Members older than 3.6 do not report their quota in the status.
  member.status.quota ||= sumOf(page, QUOTA) ?? 0;
  member.waits = labelsOf(page, WAITING);
  member.clusterSize = sumOf(page, SIZE);
  member.outside = labelsOf(page, OUTSIDE);
  member.seesStalledWitness = sumOf(page, WITNESS_STALLED) > 0;
  // Every member has HAS_LEADER, so an empty page means that its peers are unknown.
  if (page) member.peers = labelsOf(page.replace(/^.* 0$/gm, ""), PEERS).map((labels) => labels.Remote);
}

/** A witness serves no clients, so the members' metrics tell its state. Without them, `connected` is undefined. */
function describeWitness(listed, members) {
  const reporting = members.filter((member) => member.peers);
  const cutOff = reporting.filter((member) => !member.peers.includes(BigInt(listed.ID).toString(16)));
  const stalled = members.some((member) => member.seesStalledWitness);
  return { ...describe(listed), cutOff, stalled, connected: reporting.length > 0 ? cutOff.length < reporting.length : undefined };
}

/** Finds the waits of the processes that serve no clients: the silent members, or the endpoints if no member serves. */
async function askSilent(next) {
  const silent = next.members.filter((member) => member.started && !member.status);
  if (!next.error && silent.length === 0) return;
  const pages = await compute("waits", next.error ? {} : { members: silent.map(({ id }) => id) }).catch(() => ({}));
  if (next.error) next.endpoints = Object.entries(pages).map(([name, page]) => ({ name, waits: labelsOf(page, WAITING) }));
  else for (const member of silent) member.waits = labelsOf(pages[member.id] ?? "", WAITING);
}

/** Returns `{ severity: "bad" | "warn" | "good", text }` for each finding of the local process, the worst first. */
async function problemsOf({ error = undefined, members, endpoints }, findings) {
  const refusal = [error, ...members.map((member) => member.refusal)].find((one) => one?.anonymous);
  if (refusal) return [{ severity: "warn", text: refusal.message }];
  if (!error) return (await findings).map(({ severity, text }) => ({ severity: SEVERITIES[severity], text }));
  return [{ severity: "bad", text: `The cluster cannot be reached: ${error.message}` }, ...endpoints.flatMap(({ name, waits }) => waits.map((wait) => ({
    severity: wait.state === "spare" ? "good" : "warn",
    text: `${name} waits (${wait.state}): ${wait.reason}; way out: ${wait.way_out}`,
  })))];
}

/** Adds the cluster's size and the processes outside it. The leader decides about both, so its report has precedence. */
function mergeReports(next) {
  const leads = (member) => Number(member.id === next.leader?.id);
  const leaderLast = next.members.toSorted((a, b) => leads(a) - leads(b));
  next.size = leaderLast.findLast((member) => member.clusterSize)?.clusterSize;
  const reports = leaderLast.flatMap((member) => member.outside ?? []);
  next.outside = [...new Map(reports.map((one) => [`${one.name}\n${one.peer_urls}`, one])).values()].sort(byName);
}

/** Queries all members in steps, so that other requests do not add to the measured latency. */
async function ask(members) {
  await Promise.all(members.filter((member) => member.started).map(askStatus));
  const answering = members.filter((member) => member.status);
  await Promise.all(answering.map(read));
  await Promise.all(answering.map(readMetrics));
  return members;
}

/**
 * Returns the leader and the time at which it was first seen. This is the time of its election only if the page took
 * samples before, and `elected` is then true.
 */
function leadership(members, previous, at, watched) {
  const statuses = members.flatMap((member) => member.status ?? []).sort((a, b) => b.term - a.term);
  const [newest] = statuses.filter((status) => status.leader !== "0");
  if (!newest) return previous && { ...previous, id: undefined };
  const { leader: id, term } = newest;
  const known = previous ?? JSON.parse(sessionStorage.getItem("leader") ?? "null");
  if (known?.id === id && known.term === term) return known;
  const leader = { id, term, since: at, elected: watched };
  sessionStorage.setItem("leader", JSON.stringify(leader));
  return leader;
}

function rates(sample, previous) {
  const seconds = (sample.at - previous.at) / 1000;
  const revisions = ({ members }) => Math.max(...members.map((member) => member.status?.revision ?? 0));
  // Every transaction that changes keys creates one revision.
  if (revisions(previous) > 0 && revisions(sample) > 0) sample.writes = Math.max(0, revisions(sample) - revisions(previous)) / seconds;
  const counted = sample.members.flatMap((member) => {
    const before = previous.members.find((one) => one.id === member.id);
    // Subtract the sampler's own read. A restarted member counts from zero, and is skipped once.
    return member.reads >= before?.reads ? [Math.max(0, member.reads - before.reads - 1)] : [];
  });
  if (counted.length > 0) sample.reads = counted.reduce((sum, count) => sum + count, 0) / seconds;
}

export async function sample() {
  const previous = latest();
  const next = { at: Date.now(), members: [], endpoints: [] };
  try {
    const answer = await call("cluster/member/list");
    next.cluster = answer.header?.cluster_id;
    next.listed = answer.members ?? [];
  } catch (error) {
    next.error = error;
    next.listed = previous?.listed ?? [];
  }
  next.listed.sort(byName);
  const findings = next.error ? [] : compute("findings", {}).catch((error) => [{ severity: "critical", text: error.message }]);
  next.members = await ask(next.listed.filter((listed) => !isWitness(listed)).map(describe));
  next.witnesses = next.listed.filter(isWitness).map((listed) => describeWitness(listed, next.members));
  next.leader = leadership(next.members, previous?.leader, next.at, next.at - previous?.at < GAP);
  await askSilent(next);
  next.problems = await problemsOf(next, findings);
  mergeReports(next);
  const latencies = next.members.flatMap((member) => member.latency ?? []);
  if (latencies.length > 0) next.latency = Math.max(...latencies);
  quorum.lost = latencies.length === 0 && next.members.some((member) => member.readError);
  if (previous) rates(next, previous);
  samples.push(next);
  if (samples.length > KEPT) samples.shift();
  quorum.known.resolve(undefined);
  for (const listener of listeners) listener(next);
}

/** Takes samples while the page is open. A hidden page sends no requests. */
export async function run() {
  for (;;) {
    const begun = Date.now();
    if (!document.hidden || samples.length === 0) await sample();
    await new Promise((resolve) => { setTimeout(resolve, Math.max(100, INTERVAL - (Date.now() - begun))); });
  }
}
