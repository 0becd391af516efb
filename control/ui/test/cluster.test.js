// Signing in, changing mounts, and following a cluster that changes.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { browserTests, eventually } from "./browser.js";
import { Server } from "./server.js";

const server = new Server();
server.write("data/hello.txt", "hello");
server.write("more/other.txt", "other");
await server.start();
const test = await browserTests(server);

const TOKEN_FIELD = "Or paste a token";
const mount = async (path) => (await server.json("mount", "ls")).find((mount) => mount.path === path);

test(
  "the printed link shows the folder, and signs in once",
  { link: server.link, failures: /401/ },
  async (user, page) => {
    await user.seesNames("hello.txt");
    assert.equal(page.url(), `${server.origin}/#/files/data`);
    await page.goto("about:blank");
    await page.goto(server.link);
    await user.seesNames("hello.txt");
    await user.click("Sign out");
    await page.goto(server.link);
    await user.find("alert").waitFor();
    await user.seesAll("h1", ["Sign in"]);
  },
);

test(
  "the client token signs in without administration",
  { link: `${server.origin}/#/mounts`, failures: /401/ },
  async (user, page) => {
    const token = server.read("home/client-token").trim();
    await user.fill(TOKEN_FIELD, "0".repeat(token.length));
    await user.click("Sign in");
    await user.find("alert").waitFor();
    await user.fill(TOKEN_FIELD, token);
    await user.click("Sign in");
    await user.sees("2 mounts");
    assert.equal(await user.find("button", /Add|Remove/).count(), 0);
    await user.follow("Configuration");
    await user.sees("Only administrators");
    assert.ok(!(await page.evaluate(() => JSON.stringify(localStorage))).includes(token));
  },
);

test("a rejected session leads to the sign-in page", { failures: /401/ }, async (user, page) => {
  await page.evaluate(() => localStorage.setItem("citius.session", '{"token":"expired"}'));
  await page.reload();
  await user.seesAll("h1", ["Sign in"]);
});

test("add, change, check and remove a mount", {}, async (user) => {
  await user.follow("Mounts");
  await user.click("Add mount");
  await user.fill("Path", "/more");
  await user.fill("Under-store", server.path("more"));
  await user.fill("Options", "nonsense");
  await user.click("Mount");
  await user.sees("Line 1 of the options");
  await user.fill("Options", "read_type=no-cache");
  await user.click("Mount");
  await user.sees("3 mounts");
  assert.deepEqual((await mount("/more")).options, { read_type: "no-cache" });
  for (const [text, options] of [
    ["read_type=cache-promote", { read_type: "cache-promote" }],
    ["", {}],
  ]) {
    await user.click("Change /more");
    await user.fill("Options", text);
    await user.click("Save");
    await eventually(async () => assert.deepEqual((await mount("/more")).options, options));
  }
  await user.click("Check /more");
  await user.sees("skipped");
  await user.find("checkbox").check();
  await user.sees("passed", user.find("listitem").filter({ hasText: /^write/ }));
  await user.click("Close");
  await user.click("Remove /more");
  await user.click("Remove");
  await user.sees("2 mounts");
  assert.equal(await mount("/more"), undefined);
  assert.ok(server.has("more/other.txt"));
});

test("the overview follows reads, also over a restart", { failures: /net::ERR_|503/ }, async (user) => {
  await user.sees("Everything is working");
  await server.stop();
  await user.sees("Cannot reach Citius");
  await user.audit("offline");
  await server.start();
  await user.sees("Everything is working");
  await server.run("cat", "/data/hello.txt");
  await user.sees("5 B fetched");
});

test("a mount whose folder is gone is shown as degraded", { failures: /net::ERR_|503/ }, async (user) => {
  server.write("away/file", "");
  await server.run("mount", "add", "/away", server.path("away"));
  await server.stop();
  rmSync(server.path("away"), { recursive: true });
  await server.start();
  await user.follow("Mounts");
  const row = user.find("row", /^\/away/);
  await user.sees("Degraded", row);
  await user.sees("does not exist", row);
  await server.run("mount", "rm", "/away");
});

test("a worker that joins and dies shows up, with a warning", {}, async (user, page) => {
  const [{ endpoints }] = await server.json("cluster");
  const worker = server.spawn([
    "worker",
    `--home=${server.path("worker")}`,
    `--master=${endpoints.rpc}`,
    `--token-file=${server.path("home/token")}`,
    "--data-listen=127.0.0.1:0",
    "--memory=256MiB",
    "--shards=1",
  ]);
  await user.sees("2 workers");
  worker.kill("SIGKILL");
  await user.sees("worker", page.locator(".notice.warning"));
  await user.audit("degraded");
  await user.follow("Workers");
  await user.sees("Lost");
});
