// Starts the playground, and connects its parts. After each action, the engines run the whole script again.

/** After an action, the engines run this long. The run then ends shortly after its last change. */
const LOOK_AHEAD_MS = 2500;
const AFTER_LAST_CHANGE_MS = 4;
const WAIT_ACTION = { caption: "Time passes.", commands: [], runMs: 500 };

/** The scripts of the tour, in the order of the menu. */
const SCENARIOS = d3.selectAll("script.scenario").nodes().map(({ dataset: { name }, textContent: script }) => (
  { name, script, title: script.match(/^# (.*)/)[1] }));

const player = new Player(draw);
let engines;
let views;
/** The scenario that the run started from. It is undefined for a script from a link. */
let scenario;
/** A headline and a text that replace the result until the next action, such as the reason why an action failed. */
let notice;
/** The script of the last link. If that script cannot run, the player has no timeline. */
let linkedScript;

const partNumber = () => player.timeline.parts.findIndex((part) => part.end >= player.position);

/** Runs a script with the engines, and returns its timeline. Throws an error if the page cannot play the script. */
function record(script) {
  const timeline = timelineOf(script, engines.record(script));
  if (timeline.steps.length === 0) throw new Error("the script has only a setup; add a command such as \"run 100\"");
  if (timeline.tracks.some((track) => track.run.later_events > 0)) {
    throw new Error("the run has too many events to record; rewind it, or make it shorter");
  }
  return timeline;
}

function linkTo(script) {
  const fragment = SCENARIOS.find((known) => known.script === script)?.name ?? `script=${encodeURIComponent(script)}`;
  return new URL(`#${fragment}`, location.href).href;
}

function situationNow() {
  const { script, tracks } = player.timeline;
  const states = tracks.map((track) => statesOfTrack(track, player.position));
  return { script, spares: tracks[0].run.spares, engines: states };
}

function showResult([headline, text], className = null) {
  const result = d3.select("#result").attr("class", className);
  showCaption(result, headline, ` ${text}`);
}

function drawControls() {
  const { position, isPlaying, timeline: { parts, stops, end } } = player;
  const number = partNumber();
  showCaption(d3.select("#part"), `${number + 1} of ${parts.length}`, parts[number]?.caption ?? "");
  const isBetweenParts = parts[number]?.end === position;
  const paused = position >= end ? "Let time pass" : isBetweenParts ? "Continue »" : "Play";
  setText(d3.select("#play").classed("primary", !isPlaying && position < end), isPlaying ? "Pause" : paused);
  d3.select("#position").attr("max", stops.length - 1).property("value", stops.findLastIndex((it) => it <= position));
  d3.select("#step-back").attr("aria-disabled", position === 0);
  d3.select("#step").attr("aria-disabled", position >= end);
  d3.select("#actions").selectAll("button").data(mainActions(situationNow())).join("button")
    .attr("aria-disabled", (action) => Boolean(action.obstacle))
    .call(setText, (action) => action.label)
    .on("click", (_, action) => (action.menu ? ask(action.menu) : perform(action)));
}

function draw() {
  const { position, isSkipping, timeline: { outline, tracks } } = player;
  const outcomes = views.map((view) => drawCluster(view, position, !isSkipping));
  const [failure, failover] = [describeFailures(tracks, position), describeFailover(tracks, outcomes)];
  const result = notice ?? failure ?? failover ?? [`${outline.title}.`, outline.introduction];
  showResult(result, notice || failure ? "alarming" : failover && "finding");
  drawControls();
}

function showView(isDiagram) {
  d3.select("#clusters").property("hidden", isDiagram);
  d3.select("#diagram").property("hidden", !isDiagram);
  d3.select("#show-clusters").attr("aria-pressed", !isDiagram);
  d3.select("#show-diagram").attr("aria-pressed", isDiagram);
  if (!isDiagram) return;
  player.pause();
  // The layout adds its rows to the recording, so it gets a copy.
  showDiagram(...parseRecording(player.timeline.json));
  // The diagram counts the start as a part.
  showRow(diagram.parts[1 + partNumber()].lastRow);
}

function show(timeline, position) {
  const focused = d3.selectAll(".node").nodes().indexOf(document.activeElement);
  const menus = { node: (id) => ask(nodeMenu(situationNow(), id)), link: (pair) => ask(linkMenu(pair)) };
  [views, notice] = [addClusters(timeline, menus), undefined];
  d3.selectAll(".node").nodes()[focused]?.focus({ preventScroll: true });
  const caveat = engines.alternatives.includes(CHOSEN_ENGINE) ? " The captions describe the default engines." : "";
  d3.select("#setup").text(`${setupOf(timeline.outline)}${caveat}`);
  document.title = `${timeline.outline.title} · Quorate's playground`;
  history.replaceState(null, "", linkTo(timeline.script));
  // A hidden log cannot scroll to its end, so the view comes first.
  if (!isDiagramShown()) showView(false);
  player.load(timeline, position);
  if (isDiagramShown()) showView(true);
}

const run = (script) => show(record(script), 0);

/** Returns how long the last step must run to show its last change. */
function lastChangeMs({ steps, tracks }) {
  const isChange = (event) => event.states?.length > 0 || event.kind === "response";
  const last = Math.max(...tracks.map(({ events }) => events.findLast(isChange)?.position ?? 0));
  return Math.ceil(Math.max(0, last - steps.at(-1).start) / 1000) + AFTER_LAST_CHANGE_MS;
}

function describeError(error) {
  if (!error.cause) return ["That is not possible now:", `${problemOf(error)}.`];
  const isUnsafe = "commits_alone" in settingsOf(player.timeline.script);
  const headline = isUnsafe
    ? "You have broken an engine: it has noticed the damage before the checker, and stopped."
    : "An engine has stopped.";
  return [headline, `The action is discarded, because ${error.message}.`];
}

/** Runs an action at the current position. The commands after that position are dropped. */
function perform({ caption, commands, obstacle, runMs }) {
  try {
    if (obstacle) throw new Error(obstacle);
    const [before, stepCount] = scriptUpTo(player.timeline, player.position);
    const recordFor = (ms) => record([before, "", `# ${caption}`, ...commands, `run ${ms}`, ""].join("\n"));
    const timeline = recordFor(runMs ?? lastChangeMs(recordFor(LOOK_AHEAD_MS)));
    show(timeline, timeline.steps[stepCount - 1]?.end ?? 0);
  } catch (error) {
    notice = describeError(error);
    draw();
  }
}

function ask(menu) {
  player.pause();
  openMenu(menu, perform);
}

function openAddress() {
  const fragment = location.hash.slice(1);
  const isScript = fragment.startsWith("script=");
  scenario = isScript ? undefined : (SCENARIOS.find(({ name }) => name === fragment) ?? SCENARIOS[0]);
  const next = SCENARIOS[(SCENARIOS.indexOf(scenario) + 1) % SCENARIOS.length];
  d3.select("#scenario").property("value", scenario?.name ?? "");
  d3.select("#next-scenario").attr("href", `#${next.name}`).select("span").text(`: ${next.title}`);
  scrollTo(0, 0);
  try {
    linkedScript = scenario?.script ?? fragment.slice("script=".length);
    if (isScript) linkedScript = decodeURIComponent(linkedScript);
    run(linkedScript);
  } catch (error) {
    player.unload();
    showResult(["This script cannot run:", `${error.message}. Edit it under Share, or choose a scenario.`], "alarming");
    d3.select("#setup").text(null);
    d3.selectAll("#clusters, #diagram").property("hidden", true);
  }
}

/** Wraps a control of the player. Moving on removes a notice. */
const moving = (move) => (event) => {
  notice = undefined;
  move(event);
};

function togglePlay() {
  if (player.isPlaying) player.pause();
  else if (player.position < player.timeline.end) player.play();
  else perform(WAIT_ACTION);
}

function onKey(event) {
  const isModified = event.altKey || event.ctrlKey || event.metaKey;
  const isForControl = event.target.closest?.("dialog, select, input");
  if (d3.select("#clusters").property("hidden") || isModified || isForControl) return;
  const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (direction) moving(() => player.step(direction))();
  else if (event.key === " " && event.target === document.body) moving(togglePlay)();
  else return;
  event.preventDefault();
}

/** Another choice of engines loads the page again, with the same script. */
function connectEngineMenu() {
  d3.select("#engines").on("change", ({ target: { value } }) => (location.search = value && `engine=${value}`))
    .selectAll("option").data(["", ...engines.alternatives]).join("option").attr("value", (name) => name)
    .property("selected", (name) => name === CHOSEN_ENGINE).text((name) => (name ? titleOf(name) : "the default engines"));
}

function connectControls() {
  const options = [{ name: "", title: "A script from a link" }, ...SCENARIOS];
  d3.select("#scenario").on("change", (event) => location.assign(`#${event.target.value}`))
    .selectAll("option").data(options).join("option").attr("value", ({ name }) => name)
    .property("hidden", ({ name }) => !name).text(({ title }, place) => (place > 0 ? `${place}. ${title}` : title));
  const whenPaused = (open) => () => {
    if (!player.timeline) return;
    player.pause();
    open(player.timeline.script);
  };
  d3.select("#show-clusters").on("click", whenPaused(() => showView(false)));
  d3.select("#show-diagram").on("click", whenPaused(() => showView(true)));
  d3.select("#open-settings").on("click", whenPaused((script) => openSettings(script, run)));
  d3.select("#open-share").on("click", () => {
    if (player.timeline) player.pause();
    openShare(player.timeline?.script ?? linkedScript, { ...engines, run, linkTo });
  });
  d3.select("#play").on("click", moving(togglePlay));
  d3.select("#step").on("click", moving(() => player.step(1)));
  d3.select("#step-back").on("click", moving(() => player.step(-1)));
  d3.select("#position").on("input", moving((event) => player.seek(player.timeline.stops[event.target.value])));
  d3.select("#start-again").on("click", () => run(scenario?.script ?? player.timeline.script));
  d3.select(window).on("keydown.player", onKey).on("hashchange", openAddress);
}

d3.select("#diagram").property("hidden", true);
// The WebAssembly follows this script in the file.
new Promise((resolve) => addEventListener("DOMContentLoaded", resolve)).then(loadEngines).then((loaded) => {
  engines = loaded;
  connectControls();
  connectEngineMenu();
  openAddress();
}, (error) => showResult(["The engines cannot start.", `${error.message}. Use a current browser with WebAssembly.`]));
