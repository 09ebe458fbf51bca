// Fills diagram.html with one column for each run, and keeps one cursor for all columns. The playground uses it too.

/** The outline, the rows and the columns of the diagram that is shown, and its cursor. */
let diagram;

function setupOf(outline) {
  const setup = outline.setup.map((step) => step.caption).join(" ").trim();
  return setup && `At the start: ${setup}`;
}

function noteOf(outline, run) {
  if (outline.is_seed) return run.failure ? "fails; these are its last events" : "passes; this is its last election";
  return run.later_events > 0 ? `${formatCount(run.later_events)} later events are not shown` : "";
}

function addColumn(outline, run, lastRow) {
  const section = d3.select("#columns").append("section");
  const title = titleOf(run.engine);
  const heading = section.append("div");
  heading.append("h2").text(title).append("small").text(noteOf(outline, run));
  if (run.failure) heading.append("p").attr("class", "failure").text(run.failure);
  const add = (parent, tag, className) => parent.append(tag).attr("class", className);
  showTotals(add(section, "dl", "totals"), run);
  const [heads, viewport, dock] = ["heads", "viewport", "dock"].map((className) => add(section, "div", className));
  heads.append("small").text(run.engine === "switch" ? "" : title);
  const column = { outline, run, lastRow, heads, viewport, dock };
  column.svg = viewport.append("svg").attr("role", "img").attr("aria-label", `The messages of ${title}`);
  Object.assign(column, { events: add(dock, "ul", "now"), logs: add(dock, "div", "logs compact") });
  const fields = add(dock, "aside", "fields").attr("hidden", "");
  let opener;
  column.select = (message) => {
    if (message) opener = document.activeElement;
    else if (fields.node().contains(document.activeElement)) opener.focus({ preventScroll: true });
    column.svg.selectAll(".message").classed("selected", (arrow) => arrow.message === message);
    if (message) showFields(fields, message, outline.is_seed ? 0 : run.start_us, () => column.select(null));
    else fields.attr("hidden", "");
  };
  column.svg.on("click", (event) => {
    if (!event.target.closest(".message, .name")) showRow(Math.floor(d3.pointer(event)[1] / ROW_PX));
  });
  return column;
}

/** Scrolls the page as little as possible, so that the cursor is visible in the first column that is on the screen. */
function revealCursor() {
  const boxOf = (selection) => selection.node().getBoundingClientRect();
  const column = diagram.columns.find(({ svg }) => boxOf(svg).bottom > innerHeight / 3) ?? diagram.columns.at(-1);
  const cursorPx = boxOf(column.svg).top + yOf(diagram.cursor);
  const topPx = boxOf(d3.select("#diagram .bar")).height + boxOf(column.heads).height + 2 * ROW_PX;
  const bottomPx = innerHeight - boxOf(column.dock).height - 2 * ROW_PX;
  scrollBy(0, Math.min(cursorPx - topPx, Math.max(cursorPx - bottomPx, 0)));
}

function showRow(row) {
  const { parts, lastRow, columns } = diagram;
  const cursor = (diagram.cursor = Math.max(0, Math.min(lastRow, row)));
  const number = parts.findIndex((part) => part.lastRow >= cursor);
  const count = number === 0 ? "Start" : `${number} of ${parts.length - 1}`;
  showCaption(d3.select("#caption"), count, parts[number].caption);
  d3.select("#slider").property("value", cursor);
  d3.selectAll("#previous-part, #previous-row").attr("aria-disabled", cursor === 0);
  d3.selectAll("#next-part, #next-row").attr("aria-disabled", cursor === lastRow);
  d3.select("#diagram").style("--bar-height", `${d3.select("#diagram .bar").property("offsetHeight")}px`);
  for (const column of columns) {
    const states = statesAt(column.run, cursor);
    moveCursor(column.svg, cursor);
    showHeads(column.heads, states, column.xOf);
    showEvents(column.events, column, cursor);
    showLogs(column.logs, states, column.run.violated_slot);
  }
}

/** Changes a caption only if it differs, because a screen reader announces each change. */
function showCaption(caption, number, text) {
  if (caption.text() === number + text) return;
  caption.text(null).append("b").text(number);
  caption.append("span").text(text);
}

function moveToRow(row) {
  showRow(row);
  revealCursor();
}

/** Moves to the end of the next or the previous of these parts or steps. */
function jump(spans, direction) {
  const { cursor, lastRow } = diagram;
  const ends = [0, ...spans.map((span) => span.lastRow), lastRow];
  moveToRow((direction > 0 ? ends.find((end) => end > cursor) : ends.findLast((end) => end < cursor)) ?? cursor);
}

function drawColumns() {
  for (const column of diagram.columns) {
    column.widthPx = column.viewport.property("clientWidth");
    column.xOf = columnsOf(column.run, column.widthPx);
    drawDiagram(column.svg, column);
  }
  showRow(diagram.cursor);
}

const isDiagramShown = () => !d3.select("#diagram").property("hidden");

function onDiagramKey(event) {
  if (!isDiagramShown() || event.target.closest?.("dialog, select")) return;
  const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (event.key === "Escape") diagram.columns.forEach((column) => column.select(null));
  if (!direction || event.altKey || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  if (event.shiftKey) jump(diagram.outline.steps, direction);
  else moveToRow(diagram.cursor + direction);
}

function onDiagramResize() {
  // A phone also resizes the page when it hides its address bar.
  const [{ widthPx, viewport }] = diagram.columns;
  if (isDiagramShown() && widthPx !== viewport.property("clientWidth")) drawColumns();
}

function listScript({ is_seed, setup, steps }) {
  const items = d3.select("#script").attr("hidden", is_seed ? "" : null).select("ol").text(null)
    .selectAll("li").data([...setup, ...steps]).join("li");
  items.filter((step) => step.caption).append("p").text((step) => step.caption);
  items.append("button").text((step) => step.command).on("click", (_, step) => moveToRow(step.lastRow ?? 0));
}

function connectDiagramControls() {
  d3.select("#slider").attr("max", diagram.lastRow).on("input", (event) => moveToRow(Number(event.target.value)));
  for (const [name, direction] of [["previous", -1], ["next", 1]]) {
    d3.select(`#${name}-row`).on("click", () => moveToRow(diagram.cursor + direction));
    d3.select(`#${name}-part`).on("click", () => jump(diagram.parts, direction));
  }
  d3.select(window).on("keydown.diagram", onDiagramKey).on("resize.diagram", onDiagramResize);
}

/** Replaces the diagram. It opens at a violation, at a seed's last election, or at the end of the first part. */
function showDiagram(outline, runs) {
  const lastRow = layOut(outline, runs);
  const parts = [{ caption: "The state at the start.", lastRow: 0 }];
  parts.push(...partsOf(outline).map(({ caption, lastStep }) => ({ caption, lastRow: lastStep.lastRow })));
  parts.at(-1).lastRow = lastRow;
  d3.select("#columns").text(null);
  const columns = runs.map((run) => addColumn(outline, run, lastRow));
  diagram = { outline, lastRow, parts, columns, cursor: (parts[1] ?? parts[0]).lastRow };
  listScript(outline);
  connectDiagramControls();
  drawColumns();
  const isElected = (moment) => moment.badges.some((badge) => badge.kind === "leader");
  if (runs.some((run) => run.failure)) moveToRow(lastRow);
  else if (outline.is_seed) moveToRow(runs[0].moments.findLast(isElected)?.row ?? 0);
}
