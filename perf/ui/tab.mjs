// A tab of Chromium, driven through the DevTools protocol.
//
// Playwright would turn on network inspection, which keeps responses in the tab's memory and slows down requests.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { chromiumPath } from "../../control/ui/test/server.js";

const FLAGS = [
    "--headless",
    "--remote-debugging-pipe",
    "--window-size=1280,1000",
    "--disable-gpu",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-extensions",
    "--disable-sync",
    ...(process.getuid() === 0 ? ["--no-sandbox"] : []),
];

export class Tab {
    #browser;
    #replies = new Map();
    #nextId = 1;
    #context;
    #session;

    constructor(server) {
        const stdio = ["ignore", "ignore", "ignore", "pipe", "pipe"];
        this.#browser = server.spawn([...FLAGS, `--user-data-dir=${server.path("browser")}`, "about:blank"], {
            program: chromiumPath(),
            stdio,
        });
        let rest = "";
        this.#browser.stdio[4].setEncoding("utf8").on("data", (text) => {
            const messages = (rest + text).split("\0");
            rest = messages.pop();
            for (const reply of messages.map((message) => JSON.parse(message))) this.#replies.get(reply.id)?.(reply);
        });
    }

    async #send(method, params, sessionId) {
        const id = this.#nextId++;
        this.#browser.stdio[3].write(`${JSON.stringify({ id, method, params, sessionId })}\0`);
        const { result, error } = await new Promise((resolve) => this.#replies.set(id, resolve));
        this.#replies.delete(id);
        if (error || result.exceptionDetails) throw new Error(JSON.stringify(error ?? result));
        return result;
    }

    /** Replaces the tab by a blank one, with an empty cache and no session. */
    async reset() {
        if (this.#context) await this.#send("Target.disposeBrowserContext", this.#context);
        this.#context = await this.#send("Target.createBrowserContext");
        const target = await this.#send("Target.createTarget", { url: "about:blank", ...this.#context });
        this.#session = (await this.#send("Target.attachToTarget", { ...target, flatten: true })).sessionId;
    }

    open = (url) => this.#send("Page.navigate", { url }, this.#session);

    /** Calls `action(...args)` in the page. */
    async call(action, ...args) {
        const params = {
            expression: `(${action})(...${JSON.stringify(args)})`,
            awaitPromise: true,
            returnByValue: true,
        };
        return (await this.#send("Runtime.evaluate", params, this.#session)).result.value;
    }

    /** Private memory of the largest renderer in MB: the "memory footprint" of Chromium's task manager. */
    async megabytes() {
        const { processInfo } = await this.#send("SystemInfo.getProcessInfo");
        const sizes = processInfo
            .filter(({ type }) => type === "renderer")
            .map(({ id }) => {
                const fields = readFileSync(`/proc/${id}/status`, "utf8").matchAll(/(?:RssAnon|VmSwap):\s+(\d+)/g);
                return [...fields].reduce((sum, [, kib]) => sum + (kib * 1024) / 1e6, 0);
            });
        return Math.max(...sizes);
    }

    async close() {
        this.#send("Browser.close");
        await once(this.#browser, "exit");
    }
}
