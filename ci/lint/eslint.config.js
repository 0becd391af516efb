import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  {
    linterOptions: { reportUnusedDisableDirectives: "error" },
    rules: { eqeqeq: ["error", "smart"], "no-var": "error", "prefer-const": "error" },
  },
  // Tests and measurements run in Node, and pass functions to a browser.
  { files: ["{control,perf}/ui/**/*.{js,mjs}"], languageOptions: { globals: globals.browser } },
  { ignores: ["control/ui/src/**"], languageOptions: { globals: globals.node } },
];
