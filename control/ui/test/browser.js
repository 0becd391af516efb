// Tests in Chromium. Each fails if its page logs an error, throws, or requests anything from another origin.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { chromiumPath } from "./server.js";

const STEP_TIMEOUT_MS = 30_000;
const TEST_TIMEOUT_MS = 240_000;
const RETRY_INTERVAL_MS = 100;

export const DESKTOP = { viewport: { width: 1280, height: 860 } };
export const PHONE = { viewport: { width: 375, height: 760 }, isMobile: true, hasTouch: true };

/** Repeats `check` until it no longer throws. */
export async function eventually(check) {
  const deadline = Date.now() + STEP_TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(RETRY_INTERVAL_MS);
  }
}

/** The things that a user does and sees. */
class User {
  constructor(page) {
    this.page = page;
  }

  find = (role, name) => this.page.getByRole(role, { name, exact: true });
  click = (name) => this.find("button", name).last().click();
  follow = (name) => this.find("link", name).first().click();
  fill = (label, text) => this.page.getByLabel(label, { exact: true }).fill(text);
  visit = (hash) => this.page.evaluate((hash) => location.assign(hash), hash);
  sees = (text, within = this.page) => within.getByText(text).first().waitFor();
  seesAll = (selector, texts) =>
    eventually(async () => assert.deepEqual(await this.page.locator(selector).allTextContents(), texts));
  seesNames = (...names) => this.seesAll(".entry-link .ellipsis", names);

  async press(...keys) {
    for (const key of keys) await this.page.keyboard.press(key);
  }

  /** Checks accessibility and width. With CITIUS_SCREENSHOTS=DIR it also saves a picture. */
  async audit(name) {
    const { page } = this;
    await this.seesAll("[aria-busy]", []);
    const folder = process.env.CITIUS_SCREENSHOTS;
    if (folder) await page.screenshot({ path: join(folder, `${name}.png`), fullPage: true, caret: "initial" });
    if (await page.evaluate(() => !window.axe)) await page.evaluate(axe.source);
    const violations = await page.evaluate(async () => {
      const { violations } = await window.axe.run({ resultTypes: ["violations"], preload: false });
      return violations.map(({ id, nodes: [node] }) => `${id}: ${node.html}: ${node.failureSummary}`);
    });
    assert.deepEqual({ name, violations }, { name, violations: [] });
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.ok(width <= page.viewportSize().width, `${name} is ${width} pixels wide`);
  }
}

/**
 * Returns `test(name, options, body(user, page))` for a running server, which it stops at the end. The tab opens `link`,
 * or else a new link to `path`. Chromium logs each failed request; `failures` matches those that a test provokes.
 */
export async function browserTests(server) {
  const browser = await chromium.launch({ executablePath: chromiumPath(), args: ["--disable-gpu"] });
  after(() => Promise.all([browser.close(), server.stop()]));
  return (name, { link, path, failures, device = DESKTOP }, body) =>
    test(name, { timeout: TEST_TIMEOUT_MS }, async (context) => {
      const page = await browser.newPage(device);
      context.after(() => page.close());
      page.setDefaultTimeout(STEP_TIMEOUT_MS);
      const problems = [];
      page.on("pageerror", (error) => problems.push(error.stack));
      page.on("dialog", (dialog) => problems.push(`a script opened the dialog ${dialog.message()}`));
      page.on("console", (message) => {
        if (message.type() === "error" && !failures?.test(message.text()))
          problems.push(`${message.text()} at ${message.location().url}`);
      });
      page.on("request", (request) => request.url().startsWith(`${server.origin}/`) || problems.push(request.url()));
      try {
        await page.goto(link ?? (await server.newLink(path)));
        await page.locator("h1").waitFor();
        await body(new User(page), page);
      } catch (error) {
        context.diagnostic([...problems, await page.innerText("body")].join(" ").replace(/\s+/g, " "));
        throw error;
      }
      assert.deepEqual(problems, []);
    });
}
