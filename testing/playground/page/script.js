// Edits the text of a script. The script is the page's only record of a run: an action appends commands, a rewind
// followed by an action drops commands, and a link contains the script.

const CLUSTER_LINE = /^\(?cluster\b([^#)\n]*)\)?/m;

/** Replaces the script's heading, which states a result that a changed run may not have. */
function withOwnHeading(script) {
  const [, title] = script.match(/^# (.*)\n#\n/) ?? [];
  if (!title || title === "Your run") return script;
  const heading = `# Your run\n#\n# You have changed the scenario "${title}", so its result may differ.\n`;
  return script.replace(/^(#.*\n)+/, () => heading);
}

/** Returns the script that ends at a position, rounded up to a millisecond, and its number of steps. */
function scriptUpTo({ script, steps, end }, position) {
  if (position >= end) return [script.trimEnd(), steps.length];
  const count = position > 0 ? stepAt(steps, position) + 1 : 0;
  const step = steps[Math.max(0, count - 1)];
  const lines = script.split("\n").slice(0, step.line - 1);
  const elapsedMs = Math.ceil(Math.max(0, position - step.start - 1) / 1000);
  const shortened = step.command.replace(/^(run|elapse) \d+/, `$1 ${elapsedMs}`);
  if (count > 0) lines.push(position < step.end ? shortened : step.command);
  else while (/^\s*(#|$)/.test(lines.at(-1) ?? "end")) lines.pop();
  const isLastStep = count === steps.length;
  return [isLastStep ? lines.join("\n") : withOwnHeading(lines.join("\n")), count];
}

/** Returns the arguments of the script's `cluster` command. */
function settingsOf(script) {
  const words = script.match(CLUSTER_LINE)?.[1].match(/\S+/g) ?? [];
  return Object.fromEntries(words.map((word) => word.split("=")));
}

/** Returns the script with other arguments of its `cluster` command. An empty value selects the default. */
function withSettings(script, changes) {
  const settings = Object.entries({ ...settingsOf(script), ...changes }).filter(([, value]) => value !== "");
  const line = ["cluster", ...settings.map((pair) => pair.join("="))].join(" ");
  if (CLUSTER_LINE.test(script)) return withOwnHeading(script.replace(CLUSTER_LINE, () => line));
  return withOwnHeading(script.replace(/^(#.*\n)*/, (heading) => `${heading}${line}\n`));
}

/** Returns a key that no put of the script has used. */
function unusedKey(script) {
  const puts = script.match(/^\(?propose .*/gm) ?? [];
  const used = new Set(puts.flatMap((line) => line.split(/[ )]/)));
  return [..."abcdefghijklmnopqrstuvwxyz"].find((key) => !used.has(key)) ?? `z${puts.length}`;
}
