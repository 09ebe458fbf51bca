// Draws each engine at a position: its status in the strip, its nodes and links, the messages in flight and the logs.

const [WIDTH, HEIGHT, NODE_RADIUS, RING_RADIUS] = [400, 276, 20, 26];
/** A full ring stands for this time, which is the longest usual election timeout. */
const RING_US = 1_000_000;

const STATUS_TEXTS = {
  serving: "✓ Serves",
  waiting: "… Waits",
  rejecting: "✕ Rejects",
  unknown: "? No response",
  led: "★ Has a leader",
  leaderless: "– No leader",
  failed: "✕ Unsafe",
};
const ROLE_TEXTS = { down: "✕ crashed", leader: "★ leader" };
const SHAPES = {
  entries: "M-6 0a6 6 0 1 0 12 0a6 6 0 1 0-12 0",
  acknowledgement: "M0-6.5l6.5 11.5h-13z",
  election: "M0-7l7 7l-7 7l-7-7z",
  other: "M-4.5-4.5h9v9h-9z",
  heartbeat: "M-3 0a3 3 0 1 0 6 0a3 3 0 1 0-6 0",
  lost: "M-5-5l10 10m0-10l-10 10",
};

/** Sets texts only if they differ, which saves the browser a layout in most frames. */
function setText(selection, text) {
  selection.each(function update(datum) {
    const wanted = typeof text === "function" ? text(datum) : text;
    if (this.textContent !== wanted) this.textContent = wanted;
  });
}

/** Returns a function from a node's id to its point. Node 1 is at the top, and the others follow clockwise. */
function pointsOf(count) {
  const angleOf = (id) => (2 * Math.PI * (id - 1)) / count;
  const depthOf = (id) => 1 - Math.cos(angleOf(id));
  const depthMax = depthOf(1 + Math.floor(count / 2)) || 1;
  return (id) => [WIDTH / 2 + 130 * Math.sin(angleOf(id)), 52 + ((HEIGHT - 116) * depthOf(id)) / depthMax];
}

function addLinks(svg, ids, pointOf, openLink) {
  const pairs = ids.flatMap((one) => ids.filter((other) => other > one).map((other) => [one, other]));
  const links = appendAll(svg, "g", pairs, "link").on("click", (_, pair) => openLink(pair));
  for (const className of ["target", "wire"]) {
    links.append("line").attr("class", className).call(setLine, (pair) => pair.flatMap(pointOf));
  }
  const middleOf = (pair, axis) => (pointOf(pair[0])[axis] + pointOf(pair[1])[axis]) / 2;
  links.append("text").attr("x", (pair) => middleOf(pair, 0)).attr("y", (pair) => middleOf(pair, 1));
  return links;
}

function addNodes(svg, ids, pointOf, openNode) {
  const nodes = appendAll(svg, "g", ids, "node").attr("transform", (id) => `translate(${pointOf(id)})`)
    .attr("tabindex", 0).attr("role", "button").on("click", (_, id) => openNode(id))
    .on("keydown", (event, id) => {
      if (!["Enter", " "].includes(event.key)) return;
      event.preventDefault();
      openNode(id);
    });
  nodes.append("circle").attr("class", "halo").attr("r", RING_RADIUS + 4);
  nodes.append("circle").attr("class", "ring").attr("r", RING_RADIUS).attr("pathLength", 1)
    .attr("transform", "rotate(-90)");
  nodes.append("circle").attr("class", "body").attr("r", NODE_RADIUS);
  nodes.append("text").attr("class", "id").text((id) => id);
  // The texts lie outside the polygon of the links.
  const isUpper = (id) => pointOf(id)[1] < HEIGHT / 2;
  nodes.append("text").attr("class", "role").attr("y", (id) => (isUpper(id) ? -37 : 38));
  nodes.append("text").attr("class", "client").attr("y", (id) => (isUpper(id) ? 38 : 52))
    .filter((id) => id === 1).attr("x", RING_RADIUS + 6).attr("y", 0).style("text-anchor", "start");
  return nodes;
}

/** Replaces the strip and the cards. `menus` opens the actions of a node or a link. Returns the engines' views. */
function addClusters({ tracks }, menus) {
  d3.selectAll(".engines").text(null).style("--engines", tracks.length);
  return tracks.map((track) => {
    const cell = d3.select("#strip").append("div");
    const card = d3.select("#cards").append("article");
    const ids = track.run.nodes.map((state) => state.id);
    const pointOf = pointsOf(ids.length);
    const view = { track, cell, pointOf, titles: [cell.append("h2"), card.append("h3")] };
    Object.assign(view, { status: cell.append("b"), figure: cell.append("span"), why: card.append("p") });
    const svg = card.append("svg").attr("viewBox", [0, 0, WIDTH, HEIGHT]).attr("role", "group")
      .attr("aria-label", `The nodes of ${titleOf(track.run.engine)}`);
    view.clock = svg.append("text").attr("class", "clock").attr("x", WIDTH - 10).attr("y", 12);
    view.links = addLinks(svg, ids, pointOf, menus.link);
    view.nodes = addNodes(svg, ids, pointOf, menus.node);
    view.logs = card.append("div").attr("class", "logs").classed("compact", ids.length > 3);
    return Object.assign(view, { flights: svg.append("g") });
  });
}

/** Returns the fault of a link: "cut", "slow", or an empty text. */
function faultOf([one, other], states) {
  const directions = (list) => [[one, other], [other, one]].filter(([from, to]) => states[from - 1][list].includes(to));
  const cuts = directions("cut_to");
  if (cuts.length > 0) return cuts.length === 2 ? "cut" : `cut ${cuts[0].join("→")}`;
  return directions("slow_to").length > 0 ? "slow" : "";
}

/** Describes the last request of a node's client. An earlier request disappears once it has its response. */
function clientText(track, id, position) {
  const { requests } = track;
  const request = lastBefore(requests.filter(({ node }) => node === id), position);
  const response = request && responseAt(request, position);
  if (!request || (response && request.position < lastBefore(requests, position).position)) return "";
  if (!response) return hasCrashedSince(track, request, position) ? "" : `${request.label}: waiting`;
  if (response.label === "rejected") return `${request.label} ✕ rejected`;
  return `${request.label} ✓ ${formatMs(response.at_us - request.at_us)}`;
}

function drawNodes({ track, nodes }, states, position) {
  const nowUs = timeAt(track, position);
  const roleAt = (id) => roleOf(states[id - 1]);
  const remainingUs = (id) => {
    const expiresUs = lastBefore(track.timers.get(id) ?? [], position)?.expires_us;
    return expiresUs && roleAt(id) !== "leader" ? Math.max(0, expiresUs - nowUs) : 0;
  };
  const timerText = (id) => (remainingUs(id) > 0 ? ` ◔ ${Math.ceil(remainingUs(id) / 1000)} ms` : "");
  nodes.attr("class", (id) => `node ${roleAt(id)}`).attr("aria-label", (id) => `Node ${id}, ${roleAt(id)}`);
  nodes.select(".ring").attr("stroke-dasharray", (id) => `${Math.min(1, remainingUs(id) / RING_US).toFixed(3)} 1`);
  setText(nodes.select(".role"), (id) => (ROLE_TEXTS[roleAt(id)] ?? roleAt(id)) + timerText(id));
  setText(nodes.select(".client"), (id) => clientText(track, id, position));
}

/** Returns where a message is drawn. Each direction of a link has its own side, and a lost message ends halfway. */
function placeFlight(flight, pointOf, nowUs) {
  const { message, loss, sentUs, endUs } = flight;
  const [[x1, y1], [x2, y2]] = [message.from, message.to].map(pointOf);
  const length = Math.hypot(x2 - x1, y2 - y1);
  const progress = (nowUs - sentUs) / (endUs - sentUs || 1);
  const reach = loss && loss !== "node down" ? 0.5 : 1;
  const along = RING_RADIUS + 4 + (length - 2 * RING_RADIUS - 8) * progress * reach;
  const [dx, dy] = [(x2 - x1) / length, (y2 - y1) / length];
  const kind = isHeartbeat(message) ? "heartbeat" : purposeOf(message);
  const shape = loss && progress > 0.75 ? "lost" : kind;
  return { flight, kind, shape, progress, x: x1 + dx * along - 7 * dy, y: y1 + dy * along + 7 * dx };
}

function drawFlights({ track, flights, pointOf }, position, showsHeartbeats) {
  const nowUs = timeAt(track, position);
  const isInFlight = (flight) => flight.position <= position && position < flight.endPosition && nowUs < flight.endUs;
  const placed = track.flights.filter(isInFlight).filter(({ message }) => showsHeartbeats || !isHeartbeat(message))
    .map((flight) => placeFlight(flight, pointOf, nowUs));
  // A label is left out if it would cover a node or an earlier label.
  const labelled = [];
  for (const item of placed.filter(({ kind, progress }) => kind !== "heartbeat" && Math.abs(progress - 0.5) < 0.35)) {
    if (!labelled.some(({ x, y }) => Math.abs(x - item.x) < 75 && Math.abs(y - item.y) < 13)) labelled.push(item);
  }
  const groups = flights.selectAll("g").data(placed).join((enter) => {
    const group = enter.append("g");
    group.append("path");
    group.append("text").attr("y", -14);
    return group;
  });
  groups.attr("class", ({ kind, shape }) => `flight ${kind} ${shape}`)
    .attr("transform", ({ x, y }) => `translate(${x.toFixed(1)} ${y.toFixed(1)})`);
  groups.select("path").attr("d", ({ shape }) => SHAPES[shape]);
  setText(groups.select("text"), (item) => (labelled.includes(item) ? labelsOf(item.flight.message)[0] : ""));
}

/** Returns the name of the engine, or the names of the engines that the nodes of a switching cluster run. */
function engineTitle({ engine }, states) {
  const running = [...new Set(states.filter((state) => state.engine).map((state) => titleOf(state.engine)))];
  return engine === "switch" ? `One cluster, running ${listOf(running)}` : titleOf(engine);
}

function clockText(track, position, isSkipping) {
  const [nowUs, step] = [timeAt(track, position), stepAt(track.steps, position)];
  const isHeld = nowUs === spanOf(track.run, step)[1] && position < track.steps[step]?.end;
  return `${isHeld ? "held at" : isSkipping ? "» skipping," : "time"} ${formatMs(nowUs - track.run.start_us)}`;
}

/** Draws one engine, and returns its outcome. Heartbeats would only flicker while idle time is skipped. */
function drawCluster(view, position, showsHeartbeats) {
  const { track } = view;
  const states = statesOfTrack(track, position);
  const outcome = outcomeAt(track, position);
  view.cell.attr("class", outcome.status);
  setText(view.status, STATUS_TEXTS[outcome.status]);
  setText(view.figure, outcome.figure);
  setText(view.why, outcome.why);
  setText(view.clock, clockText(track, position, !showsHeartbeats));
  drawNodes(view, states, position);
  drawFlights(view, position, showsHeartbeats);
  if (states.some((state, place) => state !== view.states?.[place])) {
    view.titles.forEach((title) => setText(title, engineTitle(track.run, states)));
    view.links.attr("class", (pair) => `link ${faultOf(pair, states).split(" ")[0]}`);
    setText(view.links.select("text"), (pair) => faultOf(pair, states));
    showLogs(view.logs, states);
    view.states = states;
  }
  return outcome;
}
