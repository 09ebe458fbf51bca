// The panels around a diagram: the nodes' roles, the current events, the logs, the totals and a message's fields.
// Recorded texts are only ever set as text, never as markup.

const HUES = [215, 28, 285, 165, 335, 75];
/** The logs show this many indexes, up to the end of the longest log. */
const INDEXES_MAX = 24;

const ENGINE_TITLES = new Map([
  ["raft", "Raft"],
  ["paxos", "Multi-Paxos"],
  ["quepaxa", "QuePaxa"],
  ["plain", "Plain Paxos"],
  ["mencius", "Mencius"],
  ["fast", "Fast Paxos"],
  ["pigpaxos", "PigPaxos"],
  ["switch", "The engines in turn"],
]);

const titleOf = (engine) => ENGINE_TITLES.get(engine) ?? engine;
const formatCount = (count) => count.toLocaleString("en");

function showHeads(heads, states, xOf) {
  const isNarrow = Math.abs(xOf(2) - xOf(1)) < 95;
  const items = heads.selectAll("div").data(states).join("div").attr("class", (state) => `head ${roleOf(state)}`)
    .style("left", (state) => `${xOf(state.id)}px`).text(null);
  items.append("b").text((state) => (isNarrow ? state.id : `node ${state.id}`));
  items.append("span").text((state) => {
    if (state.ballot === null || state.is_paused) return roleOf(state);
    return isNarrow ? state.ballot : `${state.role} ${state.ballot}`;
  });
}

/** Lists the events of the last row with events, as a transcript does. A message is a button. */
function showEvents(list, { run, select }, row) {
  const shownRow = Math.max(...run.moments.map((moment) => moment.row).filter((other) => other <= row));
  const events = run.moments.filter((moment) => moment.row === shownRow).flatMap((moment) => moment.events);
  const items = list.selectAll("li").data(events).join("li").classed("effect", (event) => !event.is_cause);
  items.text((event) => event.text).filter((event) => event.message !== undefined).append("button")
    .on("click", (_, event) => select(run.messages[event.message]))
    .text(({ message, kind, label }) => {
      const { from, to, text } = run.messages[message];
      if (kind === "receive") return `${to} receives from ${from}: ${text}`;
      return `${from} → ${to} ${text}${label ? ` (${label})` : ""}`;
    });
}

/** Returns the hue of a ballot. It depends on nothing else, so it is the same in all engines and after each action. */
function hueOf(ballot = "") {
  const [node = 0, round = 0, era = 0] = (ballot.match(/\d+/g) ?? []).map(Number).reverse();
  return HUES[(round + 2 * node + 3 * era + 3) % HUES.length];
}

const lastIndexOf = (state) => state.log.at(-1)?.[0] ?? state.base;

function cellOf(state, index) {
  const entry = state.log.find(([other]) => other === index);
  if (entry) {
    const [, ballot, value, isSynced] = entry;
    const className = `${index <= state.commit ? "committed" : ""} ${isSynced ? "" : "unsynced"}`;
    return { className, ballot, value: value.replace(/^members v\d+ /, ""), title: `${index}@${ballot} ${value}` };
  }
  if (index <= state.base) return { className: "absent", value: "·", title: "trimmed" };
  const isHole = index >= state.first && index < lastIndexOf(state);
  return isHole ? { className: "hole", value: "hole" } : { className: "absent" };
}

function showLogs(logs, states, violatedSlot) {
  const last = violatedSlot ? violatedSlot + 1 : Math.max(1, ...states.map(lastIndexOf));
  const first = Math.max(1, last - INDEXES_MAX + 1);
  const indexes = Array.from({ length: last - first + 1 }, (_, place) => first + place);
  const table = logs.text(null).append("table");
  table.append("tr").selectAll("th").data(["log index", ...indexes]).join("th").text((text) => text)
    .filter((index) => index === violatedSlot).text(null).append("mark").text((index) => `${index}: violated`);
  const rows = table.selectAll(null).data(states).join("tr").attr("class", (state) => state.role);
  const heads = rows.append("th").attr("scope", "row")
    .attr("title", (state) => state.members && `members ${state.members}`);
  heads.append("b").text((state) => `node ${state.id}`);
  heads.append("span").text((state) => (state.commit === null ? "down" : `commit ${state.commit}`));
  heads.filter((state) => state.cut_to.length > 0).append("div")
    .text((state) => `no link to ${state.cut_to.join(", ")}`);
  const cells = rows.selectAll("td").data((state) => indexes.map((index) => cellOf(state, index))).join("td")
    .append("span").attr("class", (cell) => `cell ${cell.className}`).attr("title", (cell) => cell.title)
    .style("--hue", (cell) => hueOf(cell.ballot)).text((cell) => cell.value);
  cells.filter((cell) => cell.ballot).append("small").text((cell) => cell.ballot);
  logs.property("scrollLeft", logs.property("scrollWidth"));
}

function showTotals(list, { totals, messages }) {
  const lost = messages.filter((message) => message.sent && (message.loss || message.ends.some((end) => end.loss)));
  const { next_commit: commit, next_command_commit: command } = totals;
  const figures = [
    [formatCount(totals.messages), lost.length > 0 ? `messages, ${lost.length} lost` : "messages"],
    [formatCount(totals.bytes), "bytes"],
    [formatCount(totals.syncs), "syncs"],
    [formatCount(totals.entries_written), "entries written"],
    commit ? [formatTime(commit.after_us), "to the next commit"] : ["none", "next commit"],
  ];
  if (command?.after_us > commit?.after_us) figures.push([formatTime(command.after_us), "to a put's commit"]);
  const items = list.selectAll("div").data(figures).join("div");
  items.append("dt").text(([, name]) => name);
  items.append("dd").text(([value]) => value);
}

/** Shortens Rust's `Debug` form, and puts each field of a long structure on a line of its own. */
function formatFields(fields) {
  const short = fields.replace(/\b(?:NodeId|LogIndex|LogTime|Era)\((\d+)\)/g, "$1")
    .replace(/Ballot \{ round: (\d{1,9}), node: (\d+) \}/g, "$1.$2")
    .replace(/RequestId \{ origin: (\d+), boot: (\d+), sequence: (\d+) \}/g, "$1/$2/$3")
    .replace(/^Protocol\((.*)\)$/, "$1").replace(/\b(\w+)\(\1 (\{.*\})\)/, "$1 $2");
  const blocks = [{ items: [""] }];
  const close = (bracket) => {
    const { open, items } = blocks.pop();
    const parts = items.map((item) => item.trim()).filter(Boolean);
    const padding = open === "{" ? " " : "";
    const flat = padding + parts.join(", ") + padding;
    const isFlat = flat.length <= 32 || (parts.length === 1 && open !== "{");
    append(open + (isFlat ? flat : `\n${parts.join("\n").replace(/^/gm, "  ")}\n`) + bracket);
  };
  const append = (text) => blocks.at(-1).items.push(blocks.at(-1).items.pop() + text);
  for (const token of short.match(/"(?:[^"\\]|\\.)*"|[^"{}[\](),]+|./g) ?? []) {
    if (/^[{[(]$/.test(token)) blocks.push({ open: token, items: [""] });
    else if (/^[}\])]$/.test(token) && blocks.length > 1) close(token);
    else if (token === "," && blocks.length > 1) blocks.at(-1).items.push("");
    else append(token);
  }
  while (blocks.length > 1) close("");
  return blocks[0].items[0];
}

function showFields(panel, message, origin, close) {
  const time = (moment) => formatTime(moment.at_us - origin);
  const ends = message.ends.map(({ moment, loss }) => `${loss ?? "delivered"} at ${time(moment)}`);
  const { sent, bytes } = message;
  const start = sent ? [`${formatCount(bytes)} bytes`, `sent at ${time(sent)}`] : ["sent earlier"];
  panel.attr("hidden", null).text(null);
  const button = panel.append("button").attr("aria-label", "Close").text("×").on("click", close);
  panel.append("h3").text(`${nameOf(message)} from ${message.from} to ${message.to}`);
  panel.append("p").text([...start, ...(ends.length > 0 ? ends : [message.loss ?? "still in flight"])].join(", "));
  panel.append("p").append("code").text(message.text);
  panel.append("pre").text(formatFields(message.fields));
  button.node().focus({ preventScroll: true });
}
