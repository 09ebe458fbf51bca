// What a visitor can do. An action is a caption and script commands, which all engines run at the same moment.
// An action with an `obstacle` cannot run now, and the obstacle says what to do first. After its commands, time passes
// for `runMs`, or by default until nothing changes any more.

/** A slow link takes this many milliseconds longer. */
const SLOW_LINK_MS = 40;

/** `situation` has the script, the nodes' states in each engine, and the ids of the unused spare nodes. */
const idsWhere = ({ engines }, test) => [...new Set(engines.flat().filter(test).map((state) => state.id))].sort();

function leaderObstacle({ engines }) {
  const hasLeaders = engines.every((states) => states.some((state) => state.role === "leader"));
  return hasLeaders ? undefined : "an engine has no leader; let time pass, or restart nodes and heal links";
}

const followerObstacle = ({ engines }) =>
  (engines.every((states) => states.some(isRunning)) ? undefined : "no node is running; restart the nodes first");

function putAction({ script }, target, name) {
  const key = unusedKey(script);
  return { caption: `A client sends the put ${key} to ${name}.`, commands: [`propose ${target} ${key}`] };
}

const readAction = (target, name) => ({ caption: `A client sends a read to ${name}.`, commands: [`read ${target}`] });

function stopLeaderAction(situation, verb, caption) {
  const put = putAction(situation, "follower", "a follower at the same moment");
  return {
    caption: `${caption} ${put.caption} Which engine serves it first?`,
    commands: [`${verb} leader`, ...put.commands],
    obstacle: leaderObstacle(situation),
  };
}

function restartAction(situation) {
  const down = idsWhere(situation, (state) => state.role === "down");
  const paused = idsWhere(situation, (state) => state.is_paused);
  const commands = [...(down.length > 0 ? [`restart ${down.join(" ")}`] : []), ...paused.map((id) => `resume ${id}`)];
  const obstacle = commands.length > 0 ? undefined : "all nodes are running; crash or pause a node first";
  return { caption: "All nodes run again, and catch up with the others.", commands, obstacle };
}

function healAction(situation) {
  const isFaulty = idsWhere(situation, (state) => state.cut_to.length + state.slow_to.length > 0).length > 0;
  const obstacle = isFaulty ? undefined : "all links work; click a link to cut it or to slow it down";
  return { caption: "All links work again.", commands: ["heal"], obstacle };
}

function addMemberAction(situation) {
  const voters = votersOf(runningLeaders(situation.engines[0])[0]);
  const [id] = [...idsWhere(situation, (state) => !voters.includes(state.id)), ...situation.spares];
  const list = voters.join(" ");
  return {
    caption: `Node ${id} joins as a learner, which copies the log. Then it becomes a voter.`,
    commands: [`members ${list} learner=${id}`, "run 200", `members ${list} ${id}`],
    // An engine may refuse another change until its next heartbeats.
    runMs: 200,
    obstacle: leaderObstacle(situation) ?? (id ? undefined : "no spare node is left; add spare nodes in the settings"),
  };
}

function switchMenu(situation) {
  const choiceOf = (engine) => ({
    label: `Switch to ${titleOf(engine)}`,
    caption: `The cluster switches to ${titleOf(engine)}, and keeps its log.`,
    commands: [`switch ${engine}`],
  });
  const current = situation.engines.length > 1 ? "paxos" : runningLeaders(situation.engines[0])[0]?.engine;
  return {
    title: "Switch the engine",
    text: "A running cluster can change its engine. The page then shows one cluster, which has run Multi-Paxos "
      + "from the start until its first switch.",
    choices: ["raft", "paxos", "quepaxa"].filter((engine) => engine !== current).map(choiceOf),
  };
}

/** Returns the buttons above the strip. Each has an action or a menu. */
function mainActions(situation) {
  const obstacle = followerObstacle(situation);
  return [
    { label: "Crash the leader", ...stopLeaderAction(situation, "crash", "The leader's host dies silently.") },
    { label: "Kill its process", ...stopLeaderAction(situation, "kill", "The leader is killed, and its host says so.") },
    { label: "Put", obstacle, ...putAction(situation, "follower", "a follower") },
    { label: "Read", obstacle, ...readAction("follower", "a follower") },
    { label: "Restart nodes", ...restartAction(situation) },
    { label: "Heal links", ...healAction(situation) },
    { label: "Add a member", ...addMemberAction(situation) },
    { label: "Switch engine", menu: switchMenu(situation) },
  ];
}

function linkChoices([one, other], name) {
  const link = `The link between nodes ${one} and ${other}`;
  return [
    { label: `Cut ${name}`, caption: `${link} is cut.`, commands: [`cut ${one} ${other}`] },
    {
      label: `Slow ${name}`,
      caption: `${link} takes ${SLOW_LINK_MS} ms longer.`,
      commands: [`delay ${one} ${other} ms=${SLOW_LINK_MS}`],
    },
  ];
}

function linkMenu(pair) {
  const text = "The link changes in all engines, until you heal the links.";
  return { title: `The link between nodes ${pair.join(" and ")}`, text, choices: linkChoices(pair, "the link") };
}

function nodeMenu(situation, id) {
  const node = `node ${id}`;
  const isSomewhere = (test) => idsWhere(situation, test).includes(id);
  const choice = (label, words, verb) => ({ label, caption: `Node ${id} ${words}.`, commands: [`${verb} ${id}`] });
  const whileRunning = [
    { label: "Put here", ...putAction(situation, id, node) },
    { label: "Read here", ...readAction(id, node) },
    choice("Crash", "crashes", "crash"),
    choice("Kill the process", "is killed", "kill"),
    choice("Pause", "is paused, and does not notice it", "pause"),
    choice("Start an election", "starts an election", "campaign"),
  ];
  // The links are here too, because a keyboard cannot reach the lines.
  const others = idsWhere(situation, (state) => state.id !== id);
  const choices = [
    ...(isSomewhere((state) => state.role === "down") ? [choice("Restart", "restarts from its disk", "restart")] : []),
    ...(isSomewhere((state) => state.is_paused) ? [choice("Resume", "resumes", "resume")] : []),
    ...(isSomewhere(isRunning) ? whileRunning : []),
    choice("Cut all its links", "loses all its links", "isolate"),
    ...others.flatMap((other) => linkChoices([id, other], `the link to ${other}`)),
  ];
  return { title: `Node ${id}`, text: `The action happens at ${node} of every engine.`, choices };
}
