// Starting, following and cancelling jobs; setting and removing TTLs.

import assert from "node:assert/strict";
import { browserTests } from "./browser.js";
import { Server } from "./server.js";

const server = new Server();
server.write("data/trips/a.csv", "a");
server.write("data/trips/b.csv", "b");
server.write("data/kept", "kept");
await server.start();
await server.run("mkdir", "/archive");
const test = await browserTests(server);

test("a move is started and followed to its end", { failures: /404/ }, async (user, page) => {
  await user.follow("Jobs");
  await user.sees("No jobs yet");
  await user.click("New job");
  await page.getByLabel("Kind").selectOption("move");
  await user.fill("Path", "/data/missing");
  await user.fill("New path", "/archive/trips");
  await user.click("Start");
  await user.sees("/data/missing", user.find("alert"));
  await user.fill("Path", "/data/trips");
  await user.click("Start");
  await user.sees("Succeeded");
  await user.sees("2 of 2 files");
  assert.equal(await server.run("cat", "/archive/trips/a.csv", "/archive/trips/b.csv"), "ab");
  assert.ok(!server.has("data/trips"));
});

test("a job of the command line appears first, and can be cancelled", {}, async (user) => {
  await user.follow("Jobs");
  await server.run("cp", "--write-type=must-cache", "/data/kept", "/data/stuck");
  // A directory in its place keeps the file from being persisted.
  server.write("data/stuck/other", "");
  const id = await server.run("--timeout=1h", "persist", "--detach", "/data/stuck");
  await user.seesAll("tr:first-child .badge", ["Running"]);
  await user.click(`Stop job ${id}`);
  await user.click("Stop");
  await user.seesAll("tr:first-child .badge", ["Cancelled"]);
});

test("a TTL frees by default, and can be removed", {}, async (user) => {
  await user.follow("Jobs");
  await user.click("Set TTL");
  await user.fill("Path", "/data/kept");
  await user.fill("Days", "2.5");
  await user.click("Set");
  await user.sees("in 2 days");
  assert.equal((await server.json("ttl", "ls"))[0].action, "free");
  await user.click("Remove the TTL of /data/kept");
  await user.sees("Removed the TTL");
  assert.equal(await server.run("--json", "ttl", "ls"), "");
});
