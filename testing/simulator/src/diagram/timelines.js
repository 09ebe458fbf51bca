// Draws the diagram of one run: a vertical timeline for each node, with arrows for messages and badges for changes.
// Every shape that belongs to a row has the class `timed`, and is faint while the cursor is above its row.

const ROW_PX = 20;
/** The width of the column of times. */
const TIMES_PX = 54;
/** The approximate width of a character of a label. */
const CHARACTER_PX = 6.3;

const yOf = (row) => (row + 0.5) * ROW_PX;
const nameOf = (message) => message.text.split(" ")[0];
const isRejection = (message) => / (rejected|conflict)\b/.test(message.text);
const formatTime = (us) => `${Number((us / 1000).toFixed(us < 1e5 ? 2 : 1))} ms`;

function purposeOf({ purpose, isElection }) {
  return purpose === "vote" || (isElection && purpose === "other") ? "election" : purpose;
}

/** Returns the possible labels of an arrow, from the most informative: "Append a b", and then "Append". */
function labelsOf(message) {
  const name = nameOf(message);
  if (isRejection(message)) return [`${name}: no`, "no"];
  const values = [...message.text.matchAll(/[[ ]\d+@\S+ ([^\s,\]=[]+)(?=[,\] ])/g)].map((match) => match[1]);
  const list = values.join(message.text.includes(" entries)") ? "…" : " ");
  return values.length > 0 && list.length <= 20 ? [`${name} ${list}`, name] : [name];
}

/** Returns a function from a node's id to the position of its timeline. */
function columnsOf(run, widthPx) {
  const [left, right] = [TIMES_PX + (widthPx < 500 ? 36 : 46), widthPx - 44];
  const gapPx = (right - left) / Math.max(1, run.nodes.length - 1);
  return (id) => left + (id - 1) * gapPx;
}

/** Appends an element with this class for each item. */
function appendAll(parent, tag, items, className) {
  return parent.append("g").selectAll(tag).data(items).join(tag).attr("class", className);
}

function setLine(lines, ends) {
  ["x1", "y1", "x2", "y2"].forEach((name, place) => lines.attr(name, (item) => ends(item)[place]));
}

function drawBands(svg, { outline, run, lastRow, widthPx }) {
  const notes = run.moments.filter((moment) => moment.node === null && !moment.isHidden);
  const noteText = ({ events }) => events[0].text + (events.length > 1 ? `, and ${events.length - 1} more` : "");
  const bands = [
    ...outline.steps.map(({ row, words }) => ({ row, text: words, kind: "command" })),
    ...notes.map((moment) => ({ row: moment.row, text: noteText(moment), kind: moment.kind })),
    ...(run.failure ? [{ row: lastRow, text: run.failure, kind: "violation" }] : []),
  ];
  const charactersMax = Math.floor((widthPx - 16) / CHARACTER_PX);
  const groups = appendAll(svg, "g", bands, (band) => `band timed ${band.kind}`);
  groups.append("rect").attr("y", (band) => yOf(band.row) - 8).attr("width", widthPx).attr("height", 16);
  groups.append("text").attr("x", 8).attr("y", (band) => yOf(band.row))
    .text(({ text }) => (text.length > charactersMax ? `${text.slice(0, charactersMax - 1)}…` : text));
}

function drawTimes(svg, { outline, run }) {
  const drawn = run.moments.filter((moment) => moment.node !== null && moment.badgeOffset !== undefined);
  const firsts = drawn.filter((moment, place) => moment.at_us !== drawn[place - 1]?.at_us);
  appendAll(svg, "text", firsts, "time timed").attr("x", TIMES_PX).attr("y", (moment) => yOf(moment.row))
    .text(({ at_us }) => (outline.is_seed ? (at_us / 1000).toFixed(2) : formatTime(at_us - run.start_us)));
}

function drawRoles(svg, { run, lastRow, xOf }) {
  const spans = run.nodes.flatMap((first) => {
    const ofNode = [{ id: first.id, role: roleOf(first), from: -0.5 }];
    for (const moment of run.moments) {
      const state = moment.states.findLast((state) => state.id === first.id);
      const role = state && roleOf(state);
      if (role && role !== ofNode.at(-1).role) ofNode.push({ id: first.id, role, from: moment.row });
    }
    return ofNode.map((span, place) => ({ ...span, to: ofNode[place + 1]?.from ?? lastRow + 1.5 }));
  });
  appendAll(svg, "line", spans, (span) => `timeline ${span.role}`)
    .call(setLine, ({ id, from, to }) => [xOf(id), yOf(from), xOf(id), yOf(to)]);
}

/** Returns an arrow for each copy of a message. An arrow that does not arrive ends before the receiver's timeline. */
function arrowsOf(message, xOf) {
  const { sent, from, to } = message;
  const ends = message.ends.length > 0 ? message.ends : [{ loss: message.loss }];
  const gapPx = Math.abs(xOf(2) - xOf(1));
  const purpose = purposeOf(message);
  return ends.map(({ moment, loss }) => {
    const row = sent?.row ?? moment.row - 1;
    const [x1, y1, x2, y2] = [xOf(from), yOf(row), xOf(to), yOf(moment?.row ?? row + 0.8)];
    const outcome = loss ? "lost" : moment ? "delivered" : "in-flight";
    const shortfallPx = outcome === "delivered" ? 3 : Math.min(26, gapPx / 4);
    const share = 1 - shortfallPx / Math.hypot(x2 - x1, y2 - y1);
    const line = [x1, y1, x1 + (x2 - x1) * share, y1 + (y2 - y1) * share];
    return { message, row, outcome, purpose, line, angle: Math.atan2(y2 - y1, x2 - x1) };
  });
}

/** Returns the cells of a grid that a rotated rectangle covers. */
function cellsOf({ x, y, angle }, lengthPx, heightPx) {
  const CELL_PX = 5;
  const [cos, sin, cells] = [Math.cos(angle), Math.sin(angle), []];
  for (let along = -lengthPx / 2; along <= lengthPx / 2; along += CELL_PX / 2) {
    for (const across of [-heightPx / 2, 0, heightPx / 2]) {
      const point = [x + along * cos - across * sin, y + along * sin + across * cos];
      cells.push(point.map((px) => Math.round(px / CELL_PX)).join());
    }
  }
  return cells;
}

/** Returns the places above an arrow where a label fits, from the best. */
function placesOf(arrow, label) {
  const [x1, y1, x2, y2] = arrow.line;
  const [lengthPx, textPx] = [Math.hypot(x2 - x1, y2 - y1), label.length * CHARACTER_PX];
  const angle = x2 < x1 ? arrow.angle - Math.PI : arrow.angle;
  return (textPx + 8 < lengthPx ? [0.7, 0.5, 0.9, 0.3, 1, 0.1] : []).map((share) => {
    const along = (textPx / 2 + 4 + share * (lengthPx - textPx - 12)) / lengthPx;
    const [x, y] = [x1 + (x2 - x1) * along + 6 * Math.sin(angle), y1 + (y2 - y1) * along - 6 * Math.cos(angle)];
    return { ...arrow, label, textPx, x, y, angle };
  });
}

/** Puts each arrow's label where it covers no other label or badge. A label without such a place is left out. */
function placeNames(arrows, badges) {
  const taken = new Set(badges.flatMap(({ x, row, widthPx }) => cellsOf({ x, y: yOf(row), angle: 0 }, widthPx, 10)));
  const isFree = (place) => !cellsOf(place, place.textPx, 7).some((cell) => taken.has(cell));
  const rank = (arrow) => (arrow.outcome === "delivered" ? 0 : 1) + (arrow.purpose === "other" ? 2 : 0);
  return arrows.toSorted((a, b) => rank(a) - rank(b)).flatMap((arrow) => {
    const place = labelsOf(arrow.message).flatMap((label) => placesOf(arrow, label)).find(isFree);
    if (place) cellsOf(place, place.textPx, 7).forEach((cell) => taken.add(cell));
    return place ?? [];
  });
}

const rotation = (x, y, angle) => `translate(${x} ${y}) rotate(${(angle * 180) / Math.PI})`;

function drawMessages(svg, { run, xOf, select }, badges) {
  const arrows = run.messages.flatMap((message) => arrowsOf(message, xOf));
  const groups = appendAll(svg, "g", arrows, (arrow) => `message timed ${arrow.purpose} ${arrow.outcome}`);
  groups.append("title").text((arrow) => arrow.message.text);
  for (const className of ["target", "shaft"]) {
    groups.append("line").attr("class", className).call(setLine, (arrow) => arrow.line);
  }
  groups.append("path").attr("class", "tip")
    .attr("d", (arrow) => (arrow.outcome === "lost" ? "M-3.5-3.5l7 7m0-7l-7 7" : "M0 0l-8-3.2v6.4z"))
    .attr("transform", ({ line, angle }) => rotation(line[2], line[3], angle));
  const names = appendAll(svg, "text", placeNames(arrows, badges), (name) => `name timed ${name.purpose}`)
    .attr("transform", ({ x, y, angle }) => rotation(x, y, angle)).text((name) => name.label)
    .classed("rejected", (name) => isRejection(name.message));
  for (const shapes of [groups, names]) shapes.on("click", (_, { message }) => select(message));
}

function drawSyncs(svg, { run, xOf }) {
  const syncs = run.moments.filter((moment) => moment.kind === "sync");
  appendAll(svg, "rect", syncs, "sync timed").attr("x", (moment) => xOf(moment.node) - 4.5)
    .attr("y", (moment) => yOf(moment.row) - 4.5).attr("width", 9).attr("height", 9)
    .append("title").text((moment) => moment.events[0].text);
}

function placeBadges({ run, xOf, widthPx: diagramPx }) {
  const charactersMax = Math.max(10, Math.floor((Math.abs(xOf(2) - xOf(1)) - 12) / CHARACTER_PX));
  return run.moments.flatMap((moment) => moment.badges.map((badge, place) => {
    const text = badge.text.length > charactersMax ? `${badge.text.slice(0, charactersMax - 1)}…` : badge.text;
    const widthPx = text.length * CHARACTER_PX + 12;
    const x = Math.max(TIMES_PX + widthPx / 2 + 2, Math.min(xOf(moment.node), diagramPx - widthPx / 2 - 2));
    return { ...badge, shortText: text, x, row: moment.row + moment.badgeOffset + place, since: moment.row, widthPx };
  }));
}

function drawBadges(svg, badges) {
  const groups = appendAll(svg, "g", badges, (badge) => `badge timed ${badge.kind}`)
    .attr("transform", (badge) => `translate(${badge.x} ${yOf(badge.row)})`);
  groups.append("title").text((badge) => badge.text);
  groups.append("rect").attr("x", (badge) => -badge.widthPx / 2).attr("y", -8).attr("rx", 8)
    .attr("width", (badge) => badge.widthPx).attr("height", 16);
  groups.append("text").text((badge) => badge.shortText);
}

/** Replaces the content of `svg`. `view` has the outline, the run, the sizes, and `select` for a clicked message. */
function drawDiagram(svg, view) {
  svg.attr("width", view.widthPx).attr("height", (view.lastRow + 2) * ROW_PX).selectChildren().remove();
  const badges = placeBadges(view);
  drawRoles(svg, view);
  drawBands(svg, view);
  svg.append("rect").attr("class", "cursor").attr("width", view.widthPx).attr("height", ROW_PX);
  drawTimes(svg, view);
  drawMessages(svg, view, badges);
  drawSyncs(svg, view);
  drawBadges(svg, badges);
}

function moveCursor(svg, row) {
  svg.select(".cursor").attr("y", row * ROW_PX);
  svg.selectAll(".timed").classed("future", (item) => (item.since ?? item.row) > row);
}
