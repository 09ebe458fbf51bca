// Assigns a row to each event of a run. Rows follow the order of the events and not their times, because a script may
// take no time at all, and one timeout lasts as long as hundreds of messages.
//
// A moment is one input of a node with its effects. It lies below the node's previous moment, below the moment that
// sent its message, and below all moments of earlier times. So the rows up to any row show a consistent state.
"use strict";

/** A moment shows this many badges. */
const BADGES_MAX = 3;

const roleOf = (state) => (state.is_paused ? "paused" : state.role);

/** Groups the events into moments. */
function momentsOf(run) {
  const moments = [];
  const latest = new Map();
  for (const event of run.events) {
    const previous = latest.get(event.node);
    const isEffect = event.kind === "internal" || (!event.is_cause && event.kind !== "loss");
    const continues = event.node === null ? previous === moments.at(-1) && previous?.kind === event.kind : isEffect;
    const isSameTime = previous?.at_us === event.at_us && previous.step === event.step;
    if (continues && isSameTime) {
      previous.events.push(event);
    } else {
      const { node, at_us, step, kind } = event;
      moments.push({ node, at_us, step, kind, events: [event] });
      if (kind !== "loss") latest.set(node, moments.at(-1));
    }
  }
  return moments;
}

/** Returns the badges of a moment, and advances the nodes' states past the moment. */
function badgesOf(moment, states) {
  const before = states.get(moment.node);
  moment.states = moment.events.flatMap((event) => event.states ?? []);
  moment.states.forEach((state) => states.set(state.id, state));
  const after = states.get(moment.node);
  if (!after) return [];
  const labelled = (...kinds) => {
    const events = moment.events.filter((event) => event.label && kinds.includes(event.kind));
    const more = events.length > 1 ? ` +${events.length - 1}` : "";
    return events.slice(0, 1).map(({ kind, label }) => ({ kind, text: label + more }));
  };
  const badges = labelled("request", "fault", "recovery");
  const isRunning = before.role !== "down" && after.role !== "down";
  const hasNewRole = after.role !== before.role || after.ballot !== before.ballot;
  if (moment.kind === "timer" && after.role === "candidate") badges.push({ kind: "timer", text: "timer" });
  const isPreVote = after.role === "candidate" && after.ballot === before.ballot;
  if (isRunning && hasNewRole && !isPreVote) {
    let text = after.role === before.role ? `ballot ${after.ballot}` : after.role;
    if (["candidate", "leader"].includes(after.role)) text = `${after.role} ${after.ballot}`;
    badges.push({ kind: after.role, text });
  }
  if (isRunning && after.commit > before.commit) badges.push({ kind: "commit", text: `commit ${after.commit}` });
  return [...badges, ...labelled("response")].slice(0, BADGES_MAX);
}

/** Merges the requests that a node receives as one batch. */
function mergeBatches(moments) {
  const merged = [];
  for (const moment of moments) {
    const last = merged.at(-1);
    const isBatch = moment.kind === "request" && last?.events.every((event) => event.kind === "request")
      && ["node", "at_us", "step"].every((key) => last[key] === moment[key]);
    if (isBatch) last.events.push(...moment.events);
    else merged.push(moment);
  }
  return merged;
}

/** Returns whether a moment has nothing to draw, so that it needs no row of its own. */
const isInvisible = (moment) => moment.badges.length === 0
  && moment.events.every((event) => ["internal", "timer", "loss"].includes(event.kind));

/** Links the messages to their moments, and marks those of candidates as part of an election. */
function linkMessages(run, moment, states, wasCandidate) {
  for (const event of moment.events.filter((event) => event.message !== undefined)) {
    const message = run.messages[event.message];
    message.ends ??= [];
    if (event.kind !== "send") {
      message.ends.push({ moment, loss: event.label });
      continue;
    }
    const [from, to] = [message.from, message.to].map((id) => states.get(id).role);
    const isElection = from === "candidate" || (to === "candidate" && from !== "leader" && wasCandidate);
    Object.assign(message, { sent: moment, loss: event.label, isElection });
  }
}

/** Numbers the rows of one step from 0, and returns how many rows the step needs. */
function placeStep(run, moments) {
  const nextRow = new Map();
  let [floor, end, time] = [0, 0, moments[0]?.at_us];
  for (const moment of moments) {
    const sent = run.messages[moment.events[0].message]?.sent;
    const isArrival = sent && sent !== moment && sent.step === moment.step;
    if (isInvisible(moment) && moment.kind !== "loss") {
      moment.row = Math.max(end - 1, 0);
      continue;
    }
    if (moment.at_us > time || moment.node === null) [floor, time] = [end, moment.at_us];
    moment.row = Math.max(floor, nextRow.get(moment.node) ?? 0, isArrival ? sent.row + 1 : 0);
    // The first badge lies below the moment if it would hide an arriving arrow or a sync.
    moment.badgeOffset = ["receive", "sync"].includes(moment.kind) ? 1 : 0;
    const rows = Math.max(1, moment.badgeOffset + moment.badges.length);
    nextRow.set(moment.node, moment.row + rows);
    end = Math.max(end, moment.row + rows);
    if (moment.node === null) floor = end;
  }
  return end;
}

function prepare(run, isSeed) {
  const states = new Map(run.nodes.map((state) => [state.id, state]));
  run.moments = mergeBatches(momentsOf(run));
  for (const moment of run.moments) {
    moment.badges = badgesOf(moment, states);
    const cause = run.messages[moment.events[0].message];
    linkMessages(run, moment, states, moment.kind === "sync" || cause?.isElection);
    // A script's command already says what happens to the links.
    moment.isHidden = moment.node === null && (!isSeed || moment.kind === "internal");
  }
}

/**
 * Sets `row` in every moment and step, and returns the last row. A step starts in the same row for all engines. Row 0
 * is the state at the start.
 */
function layOut(outline, runs) {
  runs.forEach((run) => prepare(run, outline.is_seed));
  const byStep = runs.map((run) => Map.groupBy(run.moments, (moment) => moment.step));
  let row = 1;
  outline.steps.forEach((step, number) => {
    const moments = byStep.map((steps) => steps.get(number) ?? []);
    const rows = runs.map((run, column) => placeStep(run, moments[column].filter((moment) => !moment.isHidden)));
    for (const ofRun of moments) {
      let previous = row;
      for (const moment of ofRun) previous = moment.row = moment.isHidden ? previous : row + 1 + moment.row;
    }
    [step.row, step.lastRow] = [row, row + Math.max(...rows)];
    row = step.lastRow + 1;
  });
  // The runs of a seed are unrelated, so they are aligned at their ends, where the violations are.
  for (const run of outline.is_seed ? runs : []) {
    const lastRow = (moment) => moment.row + Math.max(0, (moment.badgeOffset ?? 0) + moment.badges.length - 1);
    const shift = row - 1 - Math.max(1, ...run.moments.map(lastRow));
    run.moments.forEach((moment) => (moment.row += shift));
  }
  return runs.some((run) => run.failure) ? row : row - 1;
}

/** Groups a script's steps into parts. A part is a comment with the commands that follow it. */
function partsOf({ steps }) {
  const parts = [];
  const hasCaptions = steps.some((step) => step.caption);
  for (const step of steps) {
    if (step.caption || !hasCaptions || parts.length === 0) parts.push({ caption: step.caption || step.words });
    parts.at(-1).lastStep = step;
  }
  return parts;
}

/** Returns the nodes' states after a row. */
function statesAt(run, row) {
  const states = new Map(run.nodes.map((state) => [state.id, state]));
  for (const moment of run.moments.filter((moment) => moment.row <= row)) {
    moment.states.forEach((state) => states.set(state.id, state));
  }
  return [...states.values()];
}
