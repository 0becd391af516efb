// Nobody reviews minified code, so it must be exactly what the pinned packages give.

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { VENDOR_FOLDER, vendorFiles } from "../vendor.js";

test("site/vendor matches the pinned packages", async () => {
  const files = await vendorFiles();
  assert.deepEqual(readdirSync(VENDOR_FOLDER).sort(), Object.keys(files).sort());
  for (const [name, bytes] of Object.entries(files)) {
    assert.ok(bytes.equals(readFileSync(join(VENDOR_FOLDER, name))), `${name} differs: run \`npm run vendor\``);
  }
});
