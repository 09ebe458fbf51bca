// Builds the page from its data, and keeps one cursor for all engines.

const ENGINE_TITLES = new Map([
  ["raft", "Raft"],
  ["paxos", "Multi-Paxos"],
  ["quepaxa", "QuePaxa"],
  ["switch", "The engines in turn"],
]);

const [outline, runs] = JSON.parse(document.getElementById("data").textContent);
const lastRow = layOut(outline, runs);
const hueOf = huesOf(runs);
const parts = partsOf(outline);
let cursor = 0;

/** Returns the parts of the script. A part is a comment with the commands that follow it. Part 0 is the setup. */
function partsOf({ steps }) {
  const all = [{ caption: "The state at the start.", lastRow: 0 }];
  const hasCaptions = steps.some((step) => step.caption);
  for (const step of steps) {
    if (step.caption || !hasCaptions || all.length === 1) all.push({ caption: step.caption || step.command });
    all.at(-1).lastRow = step.lastRow;
  }
  all.at(-1).lastRow = lastRow;
  return all;
}

function noteOf(run) {
  if (outline.is_seed) return run.failure ? "fails; these are its last events" : "passes; this is its last election";
  return run.later_events > 0 ? `${formatCount(run.later_events)} later events are not shown` : "";
}

function addColumn(run) {
  const section = d3.select("main").append("section");
  const title = ENGINE_TITLES.get(run.engine) ?? run.engine;
  const heading = section.append("div");
  heading.append("h2").text(title).append("small").text(noteOf(run));
  if (run.failure) heading.append("p").attr("class", "failure").text(run.failure);
  const add = (tag, className) => section.append(tag).attr("class", className);
  const column = { outline, run, lastRow, heads: add("div", "heads"), viewport: add("div", "viewport") };
  column.svg = column.viewport.append("svg").attr("role", "img").attr("aria-label", `The messages of ${title}`);
  Object.assign(column, { events: add("ul", "now"), logs: add("div", "logs") });
  showTotals(add("dl", "totals"), run);
  const fields = add("aside", "fields").attr("hidden", "");
  let opener;
  column.select = (message) => {
    if (message) opener = document.activeElement;
    else if (fields.node().contains(document.activeElement)) opener.focus({ preventScroll: true });
    column.svg.selectAll(".message").classed("selected", (arrow) => arrow.message === message);
    if (message) showFields(fields, message, outline.is_seed ? 0 : run.start_us, () => column.select(null));
    else fields.attr("hidden", "");
  };
  column.svg.on("click", (event) => {
    if (!event.target.closest(".message, .name")) moveTo(Math.floor(d3.pointer(event)[1] / ROW_PX));
  });
  column.viewport.on("scroll", () => scrollOthers(column.viewport.node()));
  return column;
}

function scrollOthers(source) {
  for (const viewport of columns.map((column) => column.viewport.node())) {
    if (Math.abs(viewport.scrollTop - source.scrollTop) >= 1) viewport.scrollTop = source.scrollTop;
  }
}

/** Scrolls as little as possible, so that the cursor and a few rows around it are visible. */
function reveal(viewport) {
  const [top, bottom] = [(cursor - 4) * ROW_PX, (cursor + 4) * ROW_PX - viewport.clientHeight];
  viewport.scrollTop = Math.min(top, Math.max(bottom, viewport.scrollTop));
}

function moveTo(row) {
  cursor = Math.max(0, Math.min(lastRow, row));
  const number = parts.findIndex((part) => part.lastRow >= cursor);
  const caption = d3.select("#caption");
  if (caption.datum() !== number) {
    caption.datum(number).text(null).append("b").text(number === 0 ? "Start" : `${number} of ${parts.length - 1}`);
    caption.append("span").text(parts[number].caption);
  }
  d3.select("#slider").property("value", cursor);
  d3.selectAll("#previous-part, #previous-row").attr("aria-disabled", cursor === 0);
  d3.selectAll("#next-part, #next-row").attr("aria-disabled", cursor === lastRow);
  for (const column of columns) {
    const states = statesAt(column.run, cursor);
    moveCursor(column.svg, cursor);
    showHeads(column.heads, states, column.xOf);
    showEvents(column.events, column, cursor);
    showLogs(column.logs, states, hueOf);
    reveal(column.viewport.node());
  }
}

/** Moves to the end of the next or the previous of these parts or steps. */
function jump(spans, direction) {
  const ends = [0, ...spans.map((span) => span.lastRow), lastRow];
  moveTo((direction > 0 ? ends.find((end) => end > cursor) : ends.findLast((end) => end < cursor)) ?? cursor);
}

function drawAll() {
  for (const column of columns) {
    column.widthPx = column.viewport.property("clientWidth");
    column.xOf = columnsOf(column.run, column.widthPx);
    drawDiagram(column.svg, column);
  }
  moveTo(cursor);
}

function onKey(event) {
  const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (event.key === "Escape") columns.forEach((column) => column.select(null));
  if (!direction || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  if (event.shiftKey) jump(outline.steps, direction);
  else moveTo(cursor + direction);
}

/** Returns the row at which the page opens: a violation, a seed's last election, or the end of the first part. */
function firstCursor() {
  if (runs.some((run) => run.failure)) return lastRow;
  if (!outline.is_seed) return (parts[1] ?? parts[0]).lastRow;
  return runs[0].moments.findLast((moment) => moment.badges.some((badge) => badge.kind === "leader"))?.row ?? 0;
}

function listScript() {
  const items = d3.select("#script").attr("hidden", outline.is_seed ? "" : null).select("ol")
    .selectAll("li").data([...outline.setup, ...outline.steps]).join("li");
  items.filter((step) => step.caption).append("p").text((step) => step.caption);
  items.append("button").text((step) => step.command).on("click", (_, step) => moveTo(step.lastRow ?? 0));
}

document.title = `${outline.title} · Quorate`;
d3.select("h1").text(outline.title);
d3.select("#introduction").text(outline.introduction);
const setup = outline.setup.map((step) => step.caption).join(" ").trim();
d3.select("#setup").text(setup && `At the start: ${setup}`);
d3.select("main").style("--nodes", Math.max(...runs.map((run) => run.nodes.length)));
const columns = runs.map(addColumn);
listScript();
d3.select("#slider").attr("max", lastRow).on("input", (event) => moveTo(Number(event.target.value)));
for (const [name, direction] of [["previous", -1], ["next", 1]]) {
  d3.select(`#${name}-row`).on("click", () => moveTo(cursor + direction));
  d3.select(`#${name}-part`).on("click", () => jump(parts, direction));
}
d3.select(window).on("keydown", onKey).on("resize", () => {
  // A phone also resizes the page when it hides its address bar.
  if (columns[0].widthPx !== columns[0].viewport.property("clientWidth")) drawAll();
});
cursor = firstCursor();
drawAll();
