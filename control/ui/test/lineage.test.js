// The lineage graph of a real pipeline, before and after its outputs are lost.

import assert from "node:assert/strict";
import { PHONE, browserTests } from "./browser.js";
import { BINARY, Server } from "./server.js";

const server = new Server();
server.write("data/trips.csv", "Lisbon,Porto\n");
await server.start("--runner=local");
for (const [output, ...inputs] of [
  ["clean", "trips.csv"],
  ["by-day", "clean"],
  ["<b>by-city", "clean"],
  ["report", "by-day", "<b>by-city"],
]) {
  const paths = [...inputs.map((input) => `--input=/data/${input}`), `--output=/data/${output}`];
  const command = [BINARY, "cp", "--write-type=must-cache", "{input}", "{output}"];
  await server.run("lineage", "create", "--checkpoint-delay=1h", ...paths, "--", ...command);
}
await assert.rejects(server.run("lineage", "create", "-i/data/report", "-o/data/chart", "--", "ls", "/no/plotter"));
await server.stop();
await server.start("--runner=local");
await server.run("cat", "/data/clean");
const test = await browserTests(server);

test("the graph shows what is lost, and a record is recomputed with its ancestors", {}, async (user, page) => {
  const seesStates = (...states) =>
    user.seesAll(
      ".lineage-graph small",
      states.map((state, i) => `${i + 1} · ${state}`),
    );
  await user.follow("Lineage");
  await seesStates("memory-only", "lost", "lost", "lost", "failed");
  await user.seesAll(".lineage-graph strong", ["clean", "by-day", "<b>by-city", "report", "chart"]);
  const nodes = await page.locator(".lineage-graph a").all();
  const [clean, day, city, report] = await Promise.all(nodes.map((node) => node.boundingBox()));
  assert.ok(clean.x < day.x && day.x === city.x && day.y < city.y && city.x < report.x);
  assert.equal(await page.locator(".lineage-graph path").count(), 5);
  await nodes[3].click();
  await user.sees("1 lost");
  await user.audit("lineage");
  await user.click("Recompute");
  await seesStates(...Array(4).fill("memory-only"), "failed");
});

// The page may ask for the record once more while it is being removed.
test(
  "a failed record shows its log, and is removed",
  { device: { ...PHONE, colorScheme: "dark" }, failures: /404/ },
  async (user, page) => {
    await user.visit("#/lineage/5");
    await user.sees("exited with code 2");
    await user.sees("/no/plotter", page.locator("pre"));
    await user.audit("lineage-failed");
    await user.click("Remove");
    await user.sees("Remove record 5?");
    await user.click("Remove");
    await user.sees("4 records");
  },
);
