// The view of the cluster: problems, charts and members.

import { h, hex, meter, note, number, short, size, svg, time, update } from "./dom.js";
import { GAP, latest, onSample, samples } from "./sampler.js";

/** Smaller differences between members are not shown: the members respond at slightly different times. */
const LAG_MIN = 100;
const WIDTH = 300;
const HEIGHT = 56;
/** Shortest time span of a chart, in milliseconds. */
const SPAN_MIN = 60_000;
/** Longest time span of a chart, in milliseconds. */
const SPAN_MAX = 300_000;

/** Draws the values of the last minutes as a line. The line has gaps where values are missing. */
function chart(values, floor) {
  const now = latest().at;
  const span = Math.min(SPAN_MAX, Math.max(SPAN_MIN, now - samples[0].at));
  const top = Math.max(floor, ...values.map(({ value }) => value ?? 0)) * 1.1;
  const x = (at) => (WIDTH * (1 - (now - at) / span)).toFixed(1);
  const y = (value) => (HEIGHT - 1 - ((HEIGHT - 4) * value) / top).toFixed(1);
  const runs = [[]];
  values.forEach(({ at, value }, index) => {
    if (value === undefined || at - values[index - 1]?.at > GAP) runs.push([]);
    if (value !== undefined) runs.at(-1).push([x(at), y(value)]);
  });
  const lines = runs.filter((run) => run.length > 0);
  return svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", class: "chart", "aria-hidden": "true" },
    lines.map((run) => [
      svg("path", { class: "area", d: `M${run[0][0]},${HEIGHT}L${run.join("L")}L${run.at(-1)[0]},${HEIGHT}Z` }),
      svg("path", { class: "line", d: `M${run.join("L")}` }),
    ]));
}

function figure(title, unit, name, floor, help) {
  const values = samples.map((sample) => ({ at: sample.at, value: sample[name] }));
  const known = values.flatMap(({ value }) => value ?? []);
  const peak = known.length > 1 ? `peak ${short(Math.max(...known))}` : "";
  return h("figure", { title: help, "data-figure": name },
    h("figcaption", {}, title, h("span", { class: "quiet" }, peak)),
    h("div", { class: "value" }, short(latest()[name]), h("small", {}, ` ${unit}`)),
    chart(values, floor));
}

const problem = ({ severity, text }) => h("p", { class: `problem ${severity}` }, text);

function headline(sample) {
  if (sample.problems.some(({ severity }) => severity !== "good")) return sample.problems.map(problem);
  const count = sample.members.length + sample.witnesses.filter((witness) => witness.connected).length;
  return [h("p", { class: "problem good" }, count === 1 ? "The member answers. It is the only one: its loss stops the cluster." : `All ${count} members answer, and nothing is wrong.`), sample.problems.map(problem)];
}

function leaderLine({ leader, members }) {
  const member = members.find(({ id }) => id === leader?.id);
  if (!member) return "There is no leader.";
  if (!member.status) return `${member.name} was the leader, and does not answer.`;
  const since = leader.elected ? `since ${time(leader.since)}` : `since ${time(leader.since)} or earlier`;
  return [h("strong", {}, member.name), ` leads ${since}, in term ${number(leader.term)}.`];
}

function role(member, leader) {
  if (!member.started) return ["not started", "warn"];
  if (!member.status && member.refusal) return ["refuses this user", "warn"];
  if (!member.status) return [member.waits.length > 0 ? "waits" : "no answer", "bad"];
  if (member.id === leader?.id) return ["leader", "lead"];
  return member.learner ? ["learner", "warn"] : ["follower", ""];
}

const cell = (label, ...content) => h("td", { "data-label": label }, content);
const stateTag = ({ state }) => h("span", { class: state === "spare" ? "tag" : "tag warn" }, state);

function outsideRow(process) {
  return h("tr", { "data-outside": process.name },
    h("th", { scope: "row" }, h("span", { class: "name" }, process.name), stateTag(process)),
    cell("Address", h("code", {}, process.peer_urls), h("small", { class: "quiet" }, "outside the cluster")),
    h("td", { colspan: 5, class: "reason quiet" }, process.reason));
}

function witnessRow({ name, id, peer, connected }) {
  const state = connected === undefined ? "No member tells whether it is connected." : `It is ${connected ? "" : "not "}connected.`;
  return h("tr", { "data-witness": name },
    h("th", { scope: "row" }, h("span", { class: "name" }, name), h("span", { class: connected === false ? "tag bad" : "tag" }, "witness")),
    cell("Address", h("code", {}, peer), h("small", { class: "quiet mono" }, hex(id))),
    h("td", { colspan: 5, class: "reason quiet" }, `${state} A witness stores no data.`));
}

function row(member, sample, newest) {
  const [text, kind] = role(member, sample.leader);
  const { status } = member;
  const name = h("th", { scope: "row" }, h("span", { class: "name" }, member.name), h("span", { class: `tag ${kind}` }, text), member.waits.map((wait) => [" ", stateTag(wait)]));
  const address = cell("Address", h("code", {}, member.address || member.peer), h("small", { class: "quiet mono" }, hex(member.id)));
  if (!status) {
    return h("tr", { class: "silent", "data-member": member.name }, name, address,
      h("td", { colspan: 5, class: "reason" }, member.waits[0]?.reason ?? member.error ?? "It was added to the cluster, but has not started."));
  }
  const behind = Math.max(0, newest - status.applied);
  const alarms = status.alarms.filter((alarm) => alarm.id === member.id).map((alarm) => alarm.alarm);
  return h("tr", { "data-member": member.name }, name, address,
    cell("Version", status.version),
    cell("Database", h("span", {}, size(status.size), h("span", { class: "quiet" }, status.quota > 0 ? ` of ${size(status.quota)}` : "")),
      meter(status.quota > 0 ? status.size / status.quota : 0, 0.8)),
    cell("Raft index", h("span", { class: "number" }, number(status.applied)),
      h("small", { class: "quiet" }, behind > LAG_MIN ? `${number(behind)} behind` : "up to date")),
    cell("Round trip", member.readError && !member.learner
      ? h("span", { class: "bad" }, "reads fail")
      : h("span", { class: "number" }, member.latency === undefined ? "–" : `${member.latency.toFixed(1)} ms`)),
    cell("Alarms", alarms.length > 0 ? h("span", { class: "bad" }, alarms.join(", ")) : h("span", { class: "quiet" }, "none")));
}

export function show(main, _path, signal) {
  const status = h("div", { class: "headline", role: "status" });
  const charts = h("div", { class: "figures" });
  const facts = h("p", { class: "facts" });
  const members = h("tbody");
  main.append(
    h("h1", { class: "hidden" }, "Cluster"), status, facts, charts,
    h("div", { class: "scroll" }, h("table", { class: "members" },
      h("thead", {}, h("tr", {}, ["Member", "Address", "Version", "Database", "Raft index", "Round trip", "Alarms"].map((title) => h("th", { scope: "col" }, title)))),
      members)));
  const draw = () => {
    const sample = latest();
    if (!sample) {
      update(status, note("Asking the members…"));
      return;
    }
    update(status, headline(sample));
    const answering = sample.members.filter((member) => member.status);
    facts.hidden = answering.length === 0;
    const newest = Math.max(0, ...answering.map((member) => member.status.applied));
    const revision = Math.max(0, ...answering.map((member) => member.status.revision));
    update(facts, leaderLine(sample), " ", h("span", { class: "quiet" }, `Revision ${number(revision)}`, sample.cluster ? ` · cluster ${hex(sample.cluster)}` : "",
      sample.size ? ` · size ${sample.size}` : "", ` · last looked at ${time(sample.at)}`));
    charts.replaceChildren(
      figure("Writes", "/s", "writes", 5, "Transactions that changed keys, from the revisions of the store"),
      figure("Reads", "/s", "reads", 5, "Ranges read on all members, from their metrics"),
      figure("Latency", "ms", "latency", 2, "The slowest member's read through the quorum"));
    update(members, sample.members.map((member) => row(member, sample, newest)), sample.witnesses.map(witnessRow), sample.outside.map(outsideRow));
  };
  onSample(draw, signal);
  draw();
}
