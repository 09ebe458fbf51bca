// Places the recordings of all engines on one timeline, and looks up what each engine shows at a position.
//
// A command such as `run 100 until=leader` takes a different time in each engine. So a position counts microseconds
// within the script's steps: a step is as long as in its slowest engine, and the other engines' clocks wait at its
// end. Each step has one extra microsecond at its start, which separates steps that take no time.

/** The playback assumes this delay of a message if the run has delivered none. */
const HOP_US_DEFAULT = 1000;

const isHeartbeat = (message) => /^(Heartbeat|Probe)/.test(message.text);
const lastBefore = (items, position) => items.findLast((item) => item.position <= position);

/** Removes the spare nodes that stay outside the cluster during the whole run, together with their messages. */
function removeUnusedNodes(runs) {
  const states = runs.flatMap((run) => [...run.nodes, ...run.events.flatMap((event) => event.states ?? [])]);
  const members = states.flatMap((state) => state.members?.split(" ")[1].match(/\d+/g) ?? []);
  const lastId = Math.max(1, ...new Set(members));
  const isUsed = (id) => id <= lastId;
  const isAmongUsed = ({ from, to }) => isUsed(from) && isUsed(to);
  for (const state of states) state.cut_to = state.cut_to.filter(isUsed);
  for (const run of runs) {
    run.spares = run.nodes.map((state) => state.id).filter((id) => !isUsed(id));
    run.nodes = run.nodes.filter((state) => isUsed(state.id));
    const { messages } = run;
    run.messages = messages.filter(isAmongUsed);
    for (const { bytes } of messages.filter((message) => message.bytes && !isAmongUsed(message))) {
      run.totals.messages -= 1;
      run.totals.bytes -= bytes;
    }
    const numbers = new Map(run.messages.map((message, number) => [message, number]));
    const isKept = ({ node, message }) => isUsed(node) && (message === undefined || numbers.has(messages[message]));
    run.events = run.events.filter(isKept).map((event) => ({
      ...event,
      message: numbers.get(messages[event.message]),
      states: event.states?.filter((state) => isUsed(state.id)),
    }));
  }
}

function parseRecording(json) {
  const [outline, runs] = JSON.parse(json);
  removeUnusedNodes(runs);
  return [outline, runs];
}

/** Returns the times at which a step starts and ends in a run. A run that has failed stays at its last time. */
function spanOf(run, step) {
  const endOf = (number) => run.step_ends_us[Math.min(number, run.step_ends_us.length - 1)] ?? run.start_us;
  return [endOf(step - 1), endOf(step)];
}

const stepAt = (steps, position) => steps.findIndex((step) => step.end >= position);

/** Returns the time on an engine's clock at a position. */
function timeAt({ steps, run }, position) {
  const number = stepAt(steps, position);
  const [startUs, endUs] = spanOf(run, number);
  return Math.min(endUs, startUs + Math.max(0, position - (steps[number]?.start ?? 0) - 1));
}

/** Returns each copy of each message, with the times between which it is drawn. */
function flightsOf(run, positionOf, hopUs) {
  return run.messages.filter((message) => message.sent).flatMap((message) => {
    const ends = message.ends.length > 0 ? message.ends : [{ loss: message.loss }];
    // A message that is lost at once, or is still in flight at the end, has no time of arrival.
    const assumedEndUs = (message.loss ? message.sent.at_us : run.step_ends_us.at(-1)) + hopUs;
    return ends.map(({ moment, loss }) => ({
      message,
      loss,
      position: positionOf(message.sent),
      endPosition: moment ? positionOf(moment) : Infinity,
      sentUs: message.sent.at_us,
      endUs: moment?.at_us ?? assumedEndUs,
    }));
  });
}

/** Returns the requests of clients, each with its first response. */
function requestsOf(events) {
  const responses = Map.groupBy(events.filter((event) => event.kind === "response"), (event) => event.request);
  const requests = events.filter((event) => event.kind === "request" && event.request);
  return requests.map((event) => ({ ...event, response: responses.get(event.request)?.[0] }));
}

/** Returns everything that an engine shows, with positions. */
function trackOf(run, steps, hopUs) {
  const positionOf = ({ step, at_us }) => (steps[step]?.start ?? 0) + 1 + at_us - spanOf(run, step)[0];
  const events = run.events.map((event) => ({ ...event, position: positionOf(event) }));
  const changes = events.flatMap((event) => (event.states ?? []).map((state) => ({ ...event, state })));
  const first = run.nodes.map((state) => ({ state, position: 0, at_us: run.start_us }));
  const timers = run.timers.map((timer) => ({ ...timer, position: positionOf(timer) }));
  return {
    run,
    steps,
    events,
    changes: Map.groupBy([...first, ...changes], (change) => change.state.id),
    timers: Map.groupBy(timers, (timer) => timer.node),
    flights: flightsOf(run, positionOf, hopUs),
    requests: requestsOf(events),
    faults: events.filter((event) => event.kind === "fault" || / is (cut|delayed)/.test(event.text)),
    repairs: events.filter((event) => event.kind === "recovery" || / restored$/.test(event.text)),
    failedAt: run.failure ? (events.at(-1)?.position ?? 0) : Infinity,
  };
}

const statesOfTrack = (track, position) => [...track.changes.values()].map((all) => lastBefore(all, position).state);

/** Returns whether an event is worth a stop. Heartbeats and timers without a visible effect are not. */
function isNotable(run, event) {
  if (event.states?.length > 0 || ["request", "response"].includes(event.kind)) return true;
  return event.kind === "receive" && !isHeartbeat(run.messages[event.message]);
}

/** Returns the ranges of positions in which an engine is at work: a notable message leaves or arrives. */
function busySpansOf({ run, steps, flights, requests, faults }, hopUs) {
  const notable = flights.filter(({ message, loss }) => !loss && !isHeartbeat(message));
  const startsUs = [...requests, ...faults].map((event) => event.at_us);
  startsUs.push(...notable.flatMap(({ sentUs, endUs }) => [sentUs, Math.max(sentUs, endUs - hopUs)]));
  return steps.flatMap(({ start }, number) => {
    const [startUs, endUs] = spanOf(run, number);
    const inStep = [...new Set(startsUs)].filter((us) => us < endUs && us + hopUs > startUs);
    const positionOf = (us) => start + 1 + Math.max(startUs, Math.min(us, endUs)) - startUs;
    return inStep.map((us) => [positionOf(us), positionOf(us + hopUs)]);
  });
}

/** Returns the shortest time that a message has taken. */
function hopUsOf(runs) {
  const arrivals = runs.flatMap((run) => run.messages).filter(({ sent, ends }) => sent && ends[0] && !ends[0].loss);
  const delays = new Set(arrivals.map(({ sent, ends }) => ends[0].moment.at_us - sent.at_us));
  return (delays.size > 0 && Math.min(...delays)) || HOP_US_DEFAULT;
}

/** Returns the timeline of a script, from the JSON of its recording. */
function timelineOf(script, json) {
  const [outline, runs] = parseRecording(json);
  const { steps } = outline;
  // The simulator uses the file name if a script has no title.
  if (outline.title === "script") outline.title = "Your script";
  runs.forEach((run) => prepare(run, false));
  let end = 0;
  steps.forEach((step, number) => {
    step.start = end;
    step.end = end += 1 + Math.max(...runs.map((run) => spanOf(run, number)).map(([from, to]) => to - from));
  });
  const hopUs = hopUsOf(runs);
  const tracks = runs.map((run) => trackOf(run, steps, hopUs));
  const notable = tracks.flatMap(({ run, events }) => events.filter((event) => isNotable(run, event)));
  const parts = partsOf(outline).map(({ caption, lastStep }) => ({ caption, end: lastStep.end }));
  const stops = new Set([0, ...parts.map((part) => part.end), ...notable.map((event) => event.position)]);
  return {
    script, json, outline, steps, parts, tracks, end, hopUs,
    stops: [...stops].sort((a, b) => a - b),
    busySpans: tracks.flatMap((track) => busySpansOf(track, hopUs)),
  };
}
