// A real `citius local` in a temporary folder, with its subfolder `data` mounted at /data.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

const COMMAND_TIMEOUT_MS = 60_000;
export const BINARY = process.env.CITIUS_BIN ?? join(import.meta.dirname, "../../../target/debug/citius");

// Signals would end the process without its exit handlers, which stop the servers.
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

export function chromiumPath() {
  const onPath = process.env.PATH.split(delimiter).map((folder) => join(folder, "chromium"));
  return (
    process.env.CHROMIUM ?? onPath.find(existsSync) ?? assert.fail("install chromium, or set CHROMIUM to its path")
  );
}

export class Server {
  folder = mkdtempSync(join(tmpdir(), "citius-ui-"));
  #env = { ...process.env, CITIUS_HOME: this.path("home"), CITIUS_KEEP_MEMORY: "0" };
  #children = [];
  #local;

  constructor() {
    mkdirSync(this.path("data"));
    process.on("exit", () => {
      for (const child of this.#children) child.kill("SIGKILL");
      rmSync(this.folder, { recursive: true, force: true, maxRetries: 3 });
    });
  }

  path(name) {
    return join(this.folder, name);
  }

  read = (name) => readFileSync(this.path(name), "utf8");

  has = (name) => existsSync(this.path(name));

  write(name, contents) {
    mkdirSync(dirname(this.path(name)), { recursive: true });
    writeFileSync(this.path(name), contents);
  }

  /** Starts a process that ends with this one at the latest. */
  spawn(args, { program = BINARY, stdio = "ignore" } = {}) {
    const child = spawn(program, args, { env: this.#env, stdio });
    this.#children.push(child);
    child.unref();
    return child;
  }

  /** Sets `link` and `origin`. After a stop it starts on the same HTTP port. */
  async start(...flags) {
    const http = this.origin ? new URL(this.origin).host : "127.0.0.1:0";
    const unset = (flag) => !flags.some((own) => own.split("=")[0] === flag.split("=")[0]);
    const defaults = ["--listen=127.0.0.1:0", "--memory=512MiB"].filter(unset);
    const args = ["local", `--http-listen=${http}`, "--shards=1", ...defaults];
    const child = (this.#local = this.spawn([...args, `--mount=/data=${this.path("data")}`, ...flags], {
      stdio: "pipe",
    }));
    let log = "";
    child.stderr.on("data", (text) => (log += text));
    for await (const line of createInterface({
      input: child.stdout,
      signal: AbortSignal.timeout(COMMAND_TIMEOUT_MS),
    })) {
      [this.link, this.origin] = /(http:\S+)\/#code=\S+/.exec(line) ?? [];
      if (this.link) return;
    }
    assert.fail(`citius local printed no link:\n${log}`);
  }

  async stop() {
    this.#local.ref();
    if (this.#local.kill("SIGKILL")) await once(this.#local, "exit");
  }

  /** Runs a command, and returns its output. */
  async run(...args) {
    const options = { env: this.#env, timeout: COMMAND_TIMEOUT_MS, maxBuffer: Infinity };
    return (await promisify(execFile)(BINARY, args, options)).stdout.trim();
  }

  json = async (...args) => (await this.run("--json", ...args)).split("\n").map((line) => JSON.parse(line));

  /** A new sign-in link, which opens `path` or else the overview. */
  async newLink(path) {
    const [link] = (await this.run("ui")).split("&");
    return path ? `${link}&${new URLSearchParams({ path })}` : link;
  }
}
