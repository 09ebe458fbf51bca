// The rules of scripts/check-scripts for JavaScript, which runs in a browser or in Node.js.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  {
    ...js.configs.recommended,
    // The caller selects the files, and a program may have no extension.
    files: [() => true],
    languageOptions: { globals: { ...globals.browser, ...globals.node } },
  },
];
