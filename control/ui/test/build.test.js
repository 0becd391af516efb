// Nobody reviews minified code, so it must be exactly what the sources and the pinned packages give.

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { SITE_FOLDER, siteFiles } from "../build.js";

test("site/ matches the sources and the pinned packages", async () => {
  const files = await siteFiles();
  assert.deepEqual(readdirSync(SITE_FOLDER).sort(), Object.keys(files).sort());
  for (const [name, bytes] of Object.entries(files)) {
    assert.ok(bytes.equals(readFileSync(join(SITE_FOLDER, name))), `${name} differs: run \`npm run build\``);
  }
});
