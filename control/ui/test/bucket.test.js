// A mount of a real S3 server. Unlike a folder, it has secrets, latencies and outages.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after } from "node:test";
import { browserTests } from "./browser.js";
import { Server } from "./server.js";

const s3 = spawn("python3", ["-B", join(import.meta.dirname, "bucket.py")], { stdio: ["pipe", "pipe", "inherit"] });
const bucket = JSON.parse(await once(createInterface({ input: s3.stdout }), "line"));
const server = new Server();
await server.start();
const test = await browserTests(server);
after(() => s3.stdin.end());

test("a bucket keeps its secret, and shows latency and errors", {}, async (user, page) => {
  const options = [
    `aws_endpoint=${bucket.endpoint}`,
    `aws_region=${bucket.region}`,
    `aws_access_key_id=${bucket.key}`,
    `aws_secret_access_key=${bucket.secret}`,
    "aws_allow_http=true",
  ];
  const row = user.find("row", /^\/lake/);
  await user.follow("Mounts");
  await user.click("Add mount");
  await user.fill("Path", "/lake");
  await user.fill("Under-store", `s3://${bucket.name}`);
  await user.fill("Options", options.join("\n"));
  await user.click("Mount");

  await user.click("Change /lake");
  const shown = await user.find("textbox", "Options").inputValue();
  assert.ok(shown.includes("aws_secret_access_key=") && !(shown + (await page.content())).includes(bucket.secret));
  await user.fill("Options", `${shown}read_type=no-cache`);
  await user.click("Save");
  await user.sees("Changed /lake");
  await server.run("ls", "/lake");
  await user.sees(/s \/ [\d.]+ .?s/, row);

  s3.stdin.end();
  await once(s3, "exit");
  await assert.rejects(server.run("--timeout=2s", "stat", "/lake/a/b"));
  await user.sees(/\d+ unreachable/, row);
  await user.audit("failing-mount");
  await user.click("Check /lake");
  await user.sees("The under-store does not work");
  await user.audit("failing-check");
});
