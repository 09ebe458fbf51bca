// The dialogs: a menu of actions, the settings, and the run as a script.

/** The arguments of the `cluster` command that the settings offer. The simulator checks their ranges. */
const SETTINGS = [
  { name: "nodes", label: "Nodes", placeholder: 3 },
  { name: "spare_nodes", label: "Spare nodes, which can become members", placeholder: 0 },
  { name: "link_ms", label: "The time of a message, in ms", placeholder: 0 },
  { name: "sync_ms", label: "The time of a write to disk, in ms", placeholder: 0 },
  { name: "seed", label: "The seed of the random timeouts", placeholder: 1 },
  { name: "hedging_us", label: "QuePaxa: how long a node waits for the leader, in µs", placeholder: "adaptive" },
  { name: "pre_vote", label: "A node asks the others before it starts an election (pre-vote)", off: "false" },
  { name: "check_quorum", label: "A leader that hears no majority steps down (check-quorum)", off: "false" },
  { name: "commits_alone", label: "Safety rule: node 1 waits for a majority before it commits", off: "1" },
];

function openMenu({ title, text, choices }, perform) {
  const dialog = d3.select("#menu");
  dialog.select("h2").text(title);
  dialog.select("p").text(text);
  dialog.select(".choices").selectAll("button").data(choices).join("button").attr("type", "button")
    .text((choice) => choice.label).on("click", (_, choice) => {
      dialog.node().close();
      perform(choice);
    });
  dialog.node().showModal();
}

/** `run` takes a script, and throws an error if the script is invalid. */
function openSettings(script, run) {
  const [dialog, values] = [d3.select("#settings"), settingsOf(script)];
  const labels = dialog.select(".settings").text(null).selectAll("label").data(SETTINGS).join("label");
  labels.append("span").text((setting) => setting.label);
  const inputs = labels.append("input").attr("name", (setting) => setting.name);
  inputs.filter(({ off }) => off).attr("type", "checkbox").property("checked", ({ name, off }) => values[name] !== off);
  inputs.filter(({ off }) => !off).attr("type", "number").attr("min", 0).attr("placeholder", (it) => it.placeholder)
    .property("value", ({ name }) => values[name] ?? "");
  const valueOf = (input, { off }) => (off ? (input.checked ? "" : off) : input.value);
  const failure = dialog.select(".failure").text(null);
  dialog.select("form").on("submit", (event) => {
    if (event.submitter?.value === "cancel") return;
    event.preventDefault();
    const changes = inputs.nodes().map((input, place) => [input.name, valueOf(input, SETTINGS[place])]);
    try {
      run(withSettings(script, Object.fromEntries(changes)));
      dialog.node().close();
    } catch (error) {
      failure.text(problemOf(error));
    }
  });
  dialog.node().showModal();
}

/** `page` has the functions `run`, `transcript` and `linkTo`, which each take a script. */
function openShare(script, page) {
  const dialog = d3.select("#share");
  const editor = dialog.select("textarea").property("value", script).node();
  const status = d3.select("#share-status").text(null);
  const reporting = (work) => async () => {
    try {
      status.text((await work()) ?? null);
    } catch (error) {
      status.text(error.message);
    }
  };
  const copy = async (text, name) => {
    const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false);
    return isCopied ? `The ${name} is copied.` : "The browser refuses to copy. Copy the script or the address by hand.";
  };
  const details = dialog.select("details").property("open", false);
  details.on("toggle", reporting(() => {
    details.select("pre").text(details.property("open") ? page.transcript(editor.value) : null);
  }));
  // An edit makes the transcript stale.
  dialog.select("textarea").on("input", () => details.property("open", false));
  d3.select("#copy-link").on("click", reporting(() => copy(page.linkTo(editor.value), "link")));
  d3.select("#copy-script").on("click", reporting(() => copy(editor.value, "script")));
  d3.select("#run-script").on("click", reporting(() => {
    page.run(editor.value);
    dialog.node().close();
  }));
  dialog.node().showModal();
}
