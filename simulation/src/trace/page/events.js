// Reads the events from the JSON in the page. Times are in milliseconds. `events` is sorted by time, and all other code identifies an event
// by its position in `events`. Texts of the run are shown only as text (textContent, fillText), never as markup.

const run = JSON.parse(document.getElementById("run").textContent);
const el = (id) => document.getElementById(id);
const make = (tag, text, parent) => {
  const made = document.createElement(tag);
  if (text !== undefined) made.textContent = text;
  if (parent) parent.append(made);
  return made;
};

const TRANSITIONS = ["starts", "serves", "killed", "stopped by itself", "refused to start"];
const STAGES = ["pending", "succeeded", "failed", "unknown"];
const READ = [
  (e, [kind, nodes]) => Object.assign(e, { type: "fault", kind: run.words[kind], nodes }),
  (e, [node, nodeRun, transition]) => Object.assign(e, { type: "lifecycle", node, nodeRun, transition }),
  (e, [node, role, term, committed, applied]) =>
    Object.assign(e, { type: "status", node, role: run.words[role], term, committed, applied }),
  (e, [from, to, kind, bytes, takes]) =>
    Object.assign(e, { type: "message", from, to, kind: run.words[kind], bytes, takes: takes < 0 ? null : takes / 1e6 }),
  (e, [node, lasts]) => Object.assign(e, { type: "sync", node, lasts: lasts / 1e6 }),
  (e, [node, nodeRun, index, digest]) => Object.assign(e, { type: "applied", node, nodeRun, index, digest }),
  (e, [node, nodeRun, term]) => Object.assign(e, { type: "executed", node, nodeRun, term }),
  (e, [node, nodeRun, index, digest]) => Object.assign(e, { type: "restored", node, nodeRun, index, digest }),
  (e, [client, number, kind, stage, index]) =>
    Object.assign(e, { type: "operation", client, number, kind: run.words[kind], stage, index }),
  (e, [subscriber, kind, index]) => Object.assign(e, { type: "followed", subscriber, kind: run.words[kind], index }),
  (e, [kind, nodes]) => Object.assign(e, { type: "violation", kind: run.words[kind], nodes }),
];
let nanos = 0;
const events = run.rows.map(([since, what, detail, ...then], place) => {
  nanos += since;
  return READ[what]({ place, at: nanos / 1e6, detail: run.words[detail] }, then);
});
const violations = events.filter((e) => e.type === "violation");

// Joins the first and the last event of each operation.
const operations = new Map();
for (const e of events) {
  if (e.type !== "operation") continue;
  const name = `${e.client}/${e.number}`;
  const known = operations.get(name);
  if (!known) operations.set(name, { begin: e.at, end: null, stage: e.stage, kind: e.kind, client: e.client, last: e.place });
  else Object.assign(known, { end: e.at, stage: e.stage, last: e.place });
  e.operation = operations.get(name);
}

let runEnd = 1;
let longestMessage = 0;
let longestSync = 0;
for (const e of events) {
  runEnd = Math.max(runEnd, e.at);
  if (e.takes) longestMessage = Math.max(longestMessage, e.takes);
  if (e.lasts) longestSync = Math.max(longestSync, e.lasts);
}

// Maps each fault with a duration to the kind of fault that ends it. The second fault must have the same nodes or the same link. Other
// faults have no duration. The link (`from: 1, to: 2`) and the length of a pause are only in the detail. A fault whose numbers are all 0
// also ends the earlier fault.
const UNDONE_BY = {
  cut: "heal", isolate: "rejoin", weather: "weather", drift: "drift", leap: "leap", "slow disk": "slow disk", "full disk": "space",
  pause: "",
};
const OF_LINKS = ["cut", "isolate"];
const field = (e, name) => new RegExp(`\\b${name}: (-?\\d+)`).exec(e.detail)?.[1];
const targets = (e) => {
  const link = [field(e, "from"), field(e, "to")];
  return e.nodes.length || link.includes(undefined) ? e.nodes : link.map(Number);
};
const isOff = (e) => {
  const settings = [...e.detail.matchAll(/\b(\w+): (-?\d+)/g)].filter(([, name]) => !["node", "from", "to"].includes(name));
  return settings.length > 0 && settings.every(([, , value]) => Number(value) === 0);
};
const bands = [];
for (const e of events) {
  if (e.type !== "fault") continue;
  const nodes = targets(e);
  for (const band of bands) {
    const kind = band.event.kind;
    const all = nodes.length === 0 && (e.kind.startsWith("heal") || (e.kind === "rejoin" && OF_LINKS.includes(kind)));
    if (band.end === null && (all || (UNDONE_BY[kind] === e.kind && String(band.nodes) === String(nodes)))) band.end = e.at;
  }
  if (UNDONE_BY[e.kind] === undefined || isOff(e)) continue;
  const lasts = e.kind === "pause" ? Number(field(e, "for_ms") ?? 0) : null;
  bands.push({ event: e, nodes, begin: e.at, end: lasts === null ? null : e.at + lasts });
}

const ms = (time) => (time < 0.1 ? `${(time * 1000).toFixed(1)} µs` : `${time.toFixed(time < 10 ? 3 : 1)} ms`);
const clock = (time) => `${(time / 1000).toFixed(6)} s`;
const count = (number) => number.toLocaleString("en");
const DESCRIBE = {
  fault: (e) => `fault: ${e.kind}${targets(e).length ? ` (${targets(e).join(", ")})` : ""}`,
  lifecycle: (e) => `node ${e.node}, run ${e.nodeRun}: ${TRANSITIONS[e.transition]}`,
  status: (e) => `node ${e.node}: ${e.role}, term ${e.term}, committed ${e.committed}, applied ${e.applied}`,
  message: (e) => `${e.kind} ${e.from} → ${e.to}, ${count(e.bytes)} bytes, ${e.takes === null ? "lost" : `takes ${ms(e.takes)}`}`,
  sync: (e) => `node ${e.node} syncs for ${ms(e.lasts)}`,
  applied: (e) => `node ${e.node}, run ${e.nodeRun}: applies ${e.index}, digest ${e.digest}`,
  executed: (e) => `node ${e.node}, run ${e.nodeRun}: executes in term ${e.term}`,
  restored: (e) => `node ${e.node}, run ${e.nodeRun}: restores the snapshot of ${e.index}, digest ${e.digest}`,
  operation: (e) => {
    const stage = e.stage === 0 ? "begins" : STAGES[e.stage] + (e.stage === 1 ? ` at ${e.index}` : "");
    const took = e.stage === 0 ? "" : `, after ${ms(e.at - e.operation.begin)}`;
    return `client ${e.client}, operation ${e.number}: ${e.operation.kind} ${stage}${took}`;
  },
  followed: (e) => `subscriber ${e.subscriber}: ${e.kind} ${e.index}`,
  violation: (e) => `VIOLATION: ${e.kind}${e.nodes.length ? ` (${e.nodes.join(", ")})` : ""}`,
};
const describe = (e) => DESCRIBE[e.type](e) + (e.detail ? ` · ${e.detail}` : "");

// A detail may have many lines, such as the status of each node. The page shows only the first line. A click shows the other lines.
const firstLine = (text) => text.split("\n", 1)[0];
const fold = (text, parent) => {
  const rest = text.split("\n").slice(1);
  if (!rest.length) return;
  const folded = make("details", undefined, parent);
  make("summary", `${rest.length} more lines`, folded);
  make("pre", rest.join("\n"), folded);
  // A click here must not select the event: that would redraw the list, and fold the lines again.
  folded.onclick = (event) => event.stopPropagation();
};
