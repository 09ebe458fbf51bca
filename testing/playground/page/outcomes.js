// Says in words whether each engine serves, and why. Every statement is read from the recording and not from the
// engine's name, so the statements also hold for a user's own engine.

const listOf = (words) => new Intl.ListFormat("en").format(words);
const formatMs = (us) => `${us < 10_000 ? Number((us / 1000).toFixed(1)) : formatCount(Math.round(us / 1000))} ms`;
const isRunning = (state) => state.role !== "down" && !state.is_paused;
const runningLeaders = (states) => states.filter((state) => state.role === "leader" && isRunning(state));
/** Reads the last list of voters from a configuration such as `v2 1,2,3>1,2,4+5`. */
const votersOf = (state) => state?.members?.match(/([\d,]+)(\+.*)?$/)?.[1].split(",").map(Number) ?? [];
const isPut = (request) => request.label.startsWith("put ");
const hasInLog = ({ log }, put) => log.some(([, , value]) => `put ${value}` === put.label);
const responseAt = ({ response }, position) => (response?.position <= position ? response : undefined);
const since = (events, first, last) => events.filter(({ position }) => position > first.position && position <= last);
const hasCrashedSince = ({ faults }, request, position) =>
  since(faults, request, position).some((fault) => fault.node === request.node && fault.label === "crash");

/** Returns the running leader to which a node has a link, if there is such a leader. */
function leaderFor(node, states) {
  const { cut_to } = states.find((state) => state.id === node);
  return runningLeaders(states).find((leader) => !leader.cut_to.includes(node) && !cut_to.includes(leader.id));
}

/** Returns the first time that a node has taken a role between two positions. */
function firstInRole(track, role, from, to) {
  const isNew = ({ state, position }, place, all) => state.role === role && all[place - 1]?.state.role !== role
    && position >= from && position <= to;
  const changes = [...track.changes.values()].flatMap((all) => all.filter(isNew));
  return changes.sort((a, b) => a.position - b.position)[0];
}

/** Explains how a put has succeeded. */
function reasonOfSuccess(track, put) {
  const { node, position, response } = put;
  const candidate = firstInRole(track, "candidate", position, response.position);
  const elected = firstInRole(track, "leader", position, response.position);
  const [before, after] = [position, response.position].map((at) => leaderFor(node, statesOfTrack(track, at)));
  if (elected) {
    const waitUs = candidate ? candidate.at_us - put.at_us : 0;
    const wait = waitUs > 0 ? `${formatMs(waitUs)} for a timeout, and then ` : "";
    return { cause: "election", why: `The put waited ${wait}for the election of node ${elected.state.id}.` };
  }
  const leader = before ?? after;
  const holders = statesOfTrack(track, response.position).filter((state) => hasInLog(state, put)).map(({ id }) => id);
  // A put can succeed before it has reached a slow leader.
  const isBypassed = holders.includes(node) && ![before, after].some((state) => holders.includes(state?.id));
  if (leader && !isBypassed) return { cause: "leader", why: `The put went through the leader, node ${leader.id}.` };
  return { cause: "leaderless", why: `No leader was needed: node ${node} proposed the put itself.` };
}

/** Explains what a put without a response waits for. */
function reasonOfWait(put, states) {
  const voters = votersOf(states.find((state) => state.id === put.node));
  const running = states.filter((state) => voters.includes(state.id) && isRunning(state)).length;
  if (2 * running <= voters.length) return { why: `No majority runs: only ${running} of ${voters.length} nodes.` };
  const leader = leaderFor(put.node, states);
  if (leader) return { why: `Node ${leader.id} leads. It needs a majority of the nodes to store the put.` };
  const candidates = states.filter((state) => state.role === "candidate" && isRunning(state));
  if (candidates.length > 0) {
    const names = listOf(candidates.map((state) => `node ${state.id}`));
    return { cause: "election", why: `Node ${put.node} reaches no leader. An election was started by ${names}.` };
  }
  const isProposed = hasInLog(states.find((state) => state.id === put.node), put);
  if (isProposed) return { why: `Node ${put.node} reaches no leader, and has proposed the put itself.` };
  return { cause: "election", why: `Node ${put.node} reaches no leader. It keeps the put, and waits for a timeout.` };
}

function leadershipOf(states) {
  const leaders = runningLeaders(states).map((state) => `node ${state.id}`);
  if (leaders.length > 1) return `Several nodes take themselves for the leader: ${listOf(leaders)}.`;
  return leaders.length === 1 ? `The leader is ${leaders[0]}.` : "No leader is running.";
}

/** Returns an engine's status at a position, with a figure and a reason. The status follows from its last put. */
function outcomeAt(track, position) {
  if (position >= track.failedAt) return { status: "failed", figure: "", why: "The checker has stopped this engine." };
  const states = statesOfTrack(track, position);
  const put = lastBefore(track.requests.filter(isPut), position);
  // Only a put shows whether an engine serves.
  const untried = { status: runningLeaders(states).length > 0 ? "led" : "leaderless", why: leadershipOf(states) };
  if (!put) return { ...untried, figure: "no put yet" };
  const response = responseAt(put, position);
  const remark = (text) => `Node ${put.node} ${text}. ${leadershipOf(states)}`;
  const us = (response?.at_us ?? timeAt(track, position)) - put.at_us;
  if (!response && hasCrashedSince(track, put, position)) {
    return { status: "unknown", figure: put.label, why: remark("crashed before it responded") };
  }
  if (!response) {
    return { status: "waiting", us, figure: `${formatMs(us)} for ${put.label}`, ...reasonOfWait(put, states) };
  }
  if (response.label === "rejected") {
    const isRepaired = since(track.repairs, response, position).length > 0;
    if (isRepaired) return { ...untried, figure: `earlier, ${put.label} failed` };
    return { status: "rejecting", figure: put.label, why: remark("rejected the put") };
  }
  const figure = `${put.label} took ${formatMs(us)}`;
  if (since(track.faults, response, position).length > 0) return { ...untried, figure: `earlier, ${figure}` };
  return { status: "serving", us, figure, ...reasonOfSuccess(track, put) };
}

function describeFailures(tracks, position) {
  const failed = tracks.filter((track) => position >= track.failedAt).map((track) => track.run);
  if (failed.length === 0) return undefined;
  const lost = failed.filter((run) => /^line \d+: agreement:/.test(run.failure));
  if (lost.length === 0) return [`The checker has stopped ${titleOf(failed[0].engine)}.`, failed[0].failure];
  return [
    `You have lost a write in ${listOf(lost.map((run) => titleOf(run.engine)))}.`,
    "Two nodes have committed different entries at the same log index, and only one of them can stay. A majority "
      + "prevents this, because it shares a node with the majority that elects the next leader.",
  ];
}

/** Compares the engines after a put that met no leader. Returns a headline and its reason, if the engines differ. */
function describeFailover(tracks, outcomes) {
  const named = outcomes.map((outcome, place) => ({ ...outcome, title: titleOf(tracks[place].run.engine) }));
  const [first] = named.filter(({ status }) => status === "serving").sort((a, b) => a.us - b.us);
  const slow = named.filter(({ cause, us }) => cause === "election" && us >= first?.us);
  if (first?.cause !== "leaderless" || slow.length === 0) return undefined;
  const chance = slow.length > 1 ? " That timeout is random, so their order is chance." : "";
  return [
    `${first.title} serves first, after ${formatMs(first.us)}, because it needs no leader:`,
    `any node can propose a put itself. ${listOf(slow.map(({ title }) => title))} cannot commit `
      + `without a leader, and an election starts only after a long timeout.${chance}`,
  ];
}
