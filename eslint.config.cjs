// ESLint's recommended rules, for `scripts/lint`. They are taken from the running ESLint, so the repository needs no npm packages.
const { realpathSync } = require("node:fs");
const { createRequire } = require("node:module");

const { builtinRules } = createRequire(realpathSync(process.argv[1]))("eslint/use-at-your-own-risk");
const recommended = [...builtinRules].filter(([, rule]) => rule.meta.docs.recommended).map(([name]) => name);
const all = (names, value) => Object.fromEntries(names.map((name) => [name, value]));

module.exports = [
  {
    rules: all(recommended, "error"),
    languageOptions: { globals: all(Object.getOwnPropertyNames(globalThis), "readonly") },
  },
  {
    files: ["**/*.js", "**/*.cjs"],
    ignores: ["**/web/**"],
    languageOptions: { sourceType: "commonjs", globals: all(["__dirname", "__filename"], "readonly") },
  },
  {
    files: ["**/web/**/*.js"],
    languageOptions: { globals: all(["document", "location", "ResizeObserver", "window"], "readonly") },
  },
];
