// Draws the view that `view.rs` defines. Texts come from the network, so they enter the page only as text nodes.
"use strict";

const byId = (id) => document.getElementById(id);

function fill(element, attributes, children) {
  Object.entries(attributes).forEach(([name, value]) => element.setAttribute(name, value));
  element.append(...children);
  return element;
}
const html = (name, attributes, ...children) => fill(document.createElement(name), attributes, children);
const svg = (name, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);

const count = (number) => number?.toLocaleString("en") ?? "–";
const rounded = (number) => Number(number.toPrecision(3));

function duration(us) {
  if (us == null) return "–";
  return us < 1e6 ? `${rounded(us / 1e3)} ms` : `${rounded(us / 1e6)} s`;
}

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return `${rounded(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

// The next round number at or above `value`.
function axisEnd(value) {
  const step = 10 ** Math.floor(Math.log10(value));
  return step * [1, 2, 4, 6, 10].find((factor) => factor * step >= value);
}

// Draws one curve for each field of the points. A missing value leaves a gap.
function drawChart(chart, points, seconds, fields, format) {
  const [left, right, top, bottom] = [58, chart.clientWidth - 2, 12, chart.clientHeight - 20];
  const end = axisEnd(Math.max(10, ...fields.flatMap((field) => points.map((point) => point[field]))));
  const x = (position) => left + position * (right - left);
  const y = (value) => bottom - (value / end) * (bottom - top);
  chart.replaceChildren(
    svg("text", { x: left, y: bottom + 16 }, `${seconds} s ago`),
    svg("text", { x: right, y: bottom + 16, "text-anchor": "end" }, "now"),
  );
  for (const value of [0, end / 2, end]) {
    chart.append(
      svg("line", { x1: left, x2: right, y1: y(value), y2: y(value) }),
      svg("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
    );
  }
  fields.forEach((field, index) => {
    const pieces = [[]];
    for (const point of points) {
      if (point[field] == null) pieces.push([]);
      else pieces.at(-1).push([x(point.position), y(point[field])]);
    }
    for (const piece of pieces.filter((piece) => piece.length)) {
      const area = svg("polygon", { points: [piece[0][0], bottom, piece, piece.at(-1)[0], bottom] });
      // The first point stands twice, so that a single point is visible.
      chart.append(svg("g", { class: ["first", "second"][index] }, area, svg("polyline", { points: [piece[0], piece] })));
    }
  });
}

// One bar for each change of the node's state. Later bars cover earlier ones.
function timeline(node, points) {
  const changes = points.filter((point, index) => point.states[node] && point.states[node] !== points[index - 1]?.states[node]);
  const bar = ({ position, states }) =>
    svg("rect", { x: `${position * 99}%`, width: "100%", height: "100%", "data-state": states[node] }, svg("title", {}, states[node]));
  return svg("svg", {}, ...changes.map(bar));
}

function lane({ node, address, votes, state, troubles, figures }, points) {
  const cell = (content, detail) => html("td", {}, content, html("small", {}, detail || ""));
  const cells = [
    cell(html("b", {}, `Node ${node ?? "?"}`), `${address} · ${votes ? "voter" : "no vote"}`),
    cell(html("span", { class: "badge" }, state)),
    cell(timeline(node, points)),
    ...["term", "applied", "lag"].map((field) => cell(count(figures?.[field]))),
    cell(duration(figures?.sync_us)),
    cell(figures ? size(figures.log_bytes) : "–", figures?.free_disk_bytes != null && `${size(figures.free_disk_bytes)} free`),
    cell(count(figures?.queued), figures && `${count(figures.in_flight)} in flight`),
  ];
  const notes = troubles.map((text) => html("tr", {}, html("td", { class: "trouble", colspan: cells.length }, text)));
  return html("tbody", { id: `node-${node}`, "data-state": state }, html("tr", {}, ...cells), ...notes);
}

// Each node has one of these hues. None of them is red, which stands for trouble.
const HUES = [250, 155, 305, 85, 200, 345, 120, 275];
const MARKS = { lost: "×", no_leader: "?", stopped: "!", moving: "→" };
const STATES = { awake: "awake", asleep: "asleep", moving: "moving", stopped: "a replica has stopped", no_leader: "no leader", lost: "lost" };

let shownGroups = "";

// One cell for each group. Its colour and its number show the leader.
function drawGroups(groups) {
  byId("groups").hidden = !groups;
  // The cells stay untouched until they change, so that their tooltips stay open.
  if (!groups || shownGroups === JSON.stringify(groups)) return;
  shownGroups = JSON.stringify(groups);
  const nodes = Object.keys(groups.leaders).map(Number);
  const cell = (state, leader, title = "") => {
    const style = `--hue: ${HUES[Math.max(0, nodes.indexOf(leader)) % HUES.length]}`;
    return html("span", { class: `cell ${state}`, style, title }, MARKS[state] ?? (leader < 100 ? leader ?? "" : ""));
  };
  const grid = ({ name, cells }) => [
    html("h3", {}, `${name} `, html("small", {}, count(cells.length))),
    html("div", { class: "grid" }, ...cells.map(({ state, leader, voters }, number) =>
      cell(state, leader, `${name}/${number}: ${STATES[state]}; leader ${leader ?? "–"}; on nodes ${voters.join(", ") || "–"}`))),
  ];
  byId("groups-summary").textContent = groups.summary;
  byId("grids").replaceChildren(...groups.names.flatMap(grid));
  byId("legend").replaceChildren(
    ...nodes.map((node) => html("span", {}, cell("awake", node), `node ${node} leads ${count(groups.leaders[node])}`)),
    ...Object.entries(STATES).slice(1).map(([state, text]) => html("span", {}, cell(state, null), text)),
  );
}

// A name with thousands of groups would fill the page.
const FEED_ROWS_MAX = 100;

function drawFeeds(feeds) {
  byId("feeds").hidden = !feeds.length;
  byId("feeds-summary").textContent = feeds.length > FEED_ROWS_MAX ? `The first ${FEED_ROWS_MAX} of ${count(feeds.length)} rows.` : "";
  const row = ({ feed, kind, source, group, node, state, cursor, lag_records, lag_seconds, held_bytes, hold_bytes, last_error }) => {
    const cell = (content, detail) => html("td", {}, content, html("small", {}, detail || ""));
    const cells = [
      cell(html("b", {}, feed), kind),
      cell(html("span", { class: "badge" }, state)),
      cell(`${source ? `${source}/` : ""}${group ?? "–"}`),
      ...[node, cursor].map((number) => cell(count(number))),
      cell(count(lag_records), duration(lag_seconds * 1e6)),
      cell(size(held_bytes), `of ${size(hold_bytes)}`),
    ];
    const isStopped = ["failing", "lost"].includes(state);
    const notes = isStopped ? [html("tr", {}, html("td", { class: "trouble", colspan: cells.length }, last_error))] : [];
    return html("tbody", { "data-state": isStopped ? "down" : state == "running" ? "healthy" : "degraded" }, html("tr", {}, ...cells), ...notes);
  };
  byId("feed-rows").replaceChildren(byId("feed-rows").tHead, ...feeds.slice(0, FEED_ROWS_MAX).map(row));
}

function eventRow({ time_ms, nodes, is_warning, text }) {
  const time = new Date(time_ms);
  const isToday = time.toDateString() === new Date().toDateString();
  const source = nodes.length ? `${nodes.length > 1 ? "nodes" : "node"} ${nodes.join(", ")}` : "dashboard";
  return html("li", {},
    html("time", { title: time.toString() }, isToday ? time.toLocaleTimeString("en-GB") : time.toLocaleDateString()),
    html("span", {}, source),
    html("span", { class: is_warning ? "warning" : "" }, text),
  );
}

function showState(state, summary) {
  byId("state").textContent = byId("state").dataset.state = state;
  byId("summary").textContent = summary;
  document.title = `${state} · ${byId("cluster").textContent} · Lovebird`;
  document.querySelector("main").classList.toggle("stale", state === "disconnected");
}

let shownEvents = "";

function draw(view) {
  const seconds = Number(byId("window").value);
  // A point's position runs from 0 at the left edge to 1 at the right edge.
  const points = view.history
    .map((point) => ({ ...point, position: 1 - (view.time_ms - point.time_ms) / 1000 / seconds }))
    .filter((point) => point.position >= 0 && point.position <= 1);
  byId("cluster").textContent = view.cluster;
  showState(view.state, view.summary);
  byId("rate").textContent = count(points.at(-1).commands_per_second);
  byId("mean").textContent = duration(points.at(-1).mean_reply_us);
  byId("longest").textContent = `slowest ${duration(points.at(-1).longest_reply_us)}`;
  drawChart(byId("rate-chart"), points, seconds, ["commands_per_second"], count);
  drawChart(byId("latency-chart"), points, seconds, ["mean_reply_us", "longest_reply_us"], duration);
  byId("lanes").replaceChildren(byId("lanes").tHead, ...view.nodes.map((node) => lane(node, points)));
  drawGroups(view.groups);
  drawFeeds(view.feeds);
  // The list stays untouched until it changes, so that the user can select its text.
  if (shownEvents !== JSON.stringify(view.events)) {
    shownEvents = JSON.stringify(view.events);
    byId("events").replaceChildren(...view.events.map(eventRow));
  }
}

async function refresh() {
  const view = await fetch("view.json", { signal: AbortSignal.timeout(5000) })
    .then((response) => response.json())
    .catch(() => showState("disconnected", "The command `lovebird dashboard` does not answer. These figures are old."));
  setTimeout(refresh, 500);
  if (view) draw(view);
}

refresh();
