// Loads the simulator's WebAssembly, and calls the functions of src/exports.rs. No other file models a protocol.
// `newBindings` is the code that wasm-bindgen generates; build.py adds it to the page.

/** The alternative engine that the address names, as in `index.html?engine=mencius`. */
const CHOSEN_ENGINE = new URLSearchParams(location.search).get("engine") ?? "";

/** Returns the message of an error without its line, for a visitor who has not written the script. */
const problemOf = (error) => error.message.replace(/^script:\d+: /, "");

/**
 * Returns the names of the `alternatives`, and the functions `record` and `transcript`. Each function takes a script,
 * and returns a text or throws the simulator's error.
 */
async function loadEngines() {
  const packed = Uint8Array.from(atob(d3.select("#wasm").text()), (character) => character.charCodeAt(0));
  const unpacked = new Blob([packed]).stream().pipeThrough(new DecompressionStream("gzip"));
  const module = await WebAssembly.compile(await new Response(unpacked).arrayBuffer());

  // Each call gets a new instance, so that neither a panic nor the memory of a large run outlasts the call.
  const call = (name) => (script) => {
    const bindings = newBindings();
    bindings.initSync({ module });
    try {
      bindings.choose(CHOSEN_ENGINE);
      return bindings[name](script);
    } catch (thrown) {
      if (typeof thrown === "string") throw new Error(thrown);
      // A panic has a message of its own. A lack of memory does not.
      const isTrap = thrown instanceof WebAssembly.RuntimeError;
      const problem = isTrap ? `the simulator has failed (${thrown.message}); shorten the script` : thrown.message;
      throw new Error(problem, { cause: thrown });
    }
  };
  return { record: call("record"), transcript: call("transcript"), alternatives: call("alternatives")() };
}
