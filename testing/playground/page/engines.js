// Loads the simulator's WebAssembly, and calls the functions of src/exports.rs. No other file models a protocol.

/** Returns the message of an error without its line, for a visitor who has not written the script. */
const problemOf = (error) => error.message.replace(/^script:\d+: /, "");

/** Returns `record` and `transcript`. Each takes a script, and returns a text or throws the simulator's error. */
async function loadEngines() {
  const packed = Uint8Array.from(atob(d3.select("#wasm").text()), (character) => character.charCodeAt(0));
  const unpacked = new Blob([packed]).stream().pipeThrough(new DecompressionStream("gzip"));
  const module = await WebAssembly.compile(await new Response(unpacked).arrayBuffer());

  // Each call gets a new instance, so that neither a panic nor the memory of a large run outlasts the call.
  const call = (name) => (script) => {
    const { exports } = new WebAssembly.Instance(module);
    const buffer = () => {
      const [address, bytes] = [exports.buffer_address() >>> 0, exports.buffer_bytes()];
      return new Uint8Array(exports.memory.buffer, address, bytes);
    };
    const encoded = new TextEncoder().encode(script);
    exports.main(0, 0);
    exports.resize_buffer(encoded.length);
    buffer().set(encoded);
    const response = () => new TextDecoder().decode(buffer());
    try {
      if (exports[name]()) return response();
    } catch (trap) {
      // A panic leaves its message in the buffer, and a lack of memory does not.
      throw new Error(response() || `the simulator has failed (${trap.message}); shorten the script`, { cause: trap });
    }
    throw new Error(response());
  };
  return { record: call("record"), transcript: call("transcript") };
}
