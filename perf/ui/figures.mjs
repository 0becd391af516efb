#!/usr/bin/env node
// Figures of the web UI, as rows of a Markdown table. Needs Node and Chromium, but no packages.
//
//   CITIUS_BIN=target/release/citius perf/ui/figures.mjs [first-page] [folder] [memory] [--files N] [--minutes N]

import { execFileSync } from "node:child_process";
import { linkSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Server } from "../../control/ui/test/server.js";
import { Tab } from "./tab.mjs";

const ROUNDS = 7;
const SETTLE_MS = 1500;
const PAGE_INTERVAL_MS = 10_000;
const WAIT_TIMEOUT_MS = 300_000;
/** The entries of the large folder are hard links, which need no inodes. */
const LINKS_PER_FILE = 1000;

const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: { files: { type: "string", default: "1000000" }, minutes: { type: "string", default: "60" } },
});
const files = Number(values.files);
const server = new Server();
const tab = new Tab(server);

function report(name, unit, samples) {
    const sorted = samples.toSorted((a, b) => a - b).map((value) => `${Math.round(value)} ${unit}`);
    console.log(`| ${name} | ${sorted[sorted.length >> 1]} | ${sorted[0]} | ${sorted.at(-1)} | ${sorted.length} |`);
}

async function rounds(measure) {
    const samples = [];
    for (let round = 1; round <= ROUNDS; round++) samples.push(await measure(round));
    return samples;
}

/** The page's clock after the first frame that has `selector`. */
const shown = (selector) =>
    tab.call(
        async (selector, timeout) => {
            const deadline = performance.now() + timeout;
            do {
                if (performance.now() > deadline) throw new Error(`no ${selector} in: ${document.body.innerText}`);
                await new Promise(requestAnimationFrame);
            } while (!document.querySelector(selector));
            await new Promise((resolve) => setTimeout(resolve));
            return performance.now();
        },
        selector,
        WAIT_TIMEOUT_MS,
    );

/** Returns the page's clock at the start. */
const visit = (hash) =>
    tab.call((hash) => {
        location.hash = hash;
        return performance.now();
    }, hash);

const jump = (ratio) =>
    tab.call((ratio) => {
        const grid = document.querySelector("[role=grid]");
        grid.scrollTop = ratio * (grid.scrollHeight - grid.clientHeight);
        return performance.now();
    }, ratio);

/** Scrolls by some rows in each frame, and returns the times of the frames. */
const scroll = (frames) =>
    tab.call(async (frames) => {
        const times = [];
        while (times.length <= frames) {
            times.push(await new Promise(requestAnimationFrame));
            document.querySelector("[role=grid]")?.scrollBy(0, 24);
        }
        return times.slice(1).map((time, index) => time - times[index]);
    }, frames);

async function open(url, selector) {
    await tab.reset();
    await sleep(SETTLE_MS);
    await tab.open(url);
    return shown(selector);
}

const openLink = async () => open(await server.newLink("/data"), ".entry-link");

function makeLargeFolder() {
    const name = (index) => `data/large/part-${String(index).padStart(7, "0")}`;
    if (server.has(name(0))) return;
    for (let index = 0; index < files; index++) {
        if (index % LINKS_PER_FILE === 0) server.write(name(index), "");
        else linkSync(server.path(name(index - 1)), server.path(name(index)));
    }
}

async function firstPage() {
    report("baseline: /healthz in a new tab", "ms", await rounds(() => open(`${server.origin}/healthz`, "body")));
    report("from the link to the folder's rows, empty browser cache", "ms", await rounds(openLink));
}

async function folder() {
    makeLargeFolder();
    const list = async () => {
        await visit("#/workers");
        await sleep(SETTLE_MS);
        const start = await visit("#/files/data/large");
        return [(await shown(".entry-link")) - start, (await shown(`[aria-rowcount="${files + 1}"]`)) - start];
    };
    // A new tab has no listing to come back to, so the server reads the folder again.
    const states = { cold: () => openLink().then(list), warm: list };
    for (const [state, measure] of Object.entries(states)) {
        const times = await rounds(measure);
        for (const [at, name] of ["first rows", "all listed"].entries()) {
            const samples = times.map((pair) => pair[at]);
            report(`${files} files, ${state}: ${name}`, "ms", samples);
        }
    }
    report("a frame while scrolling", "ms", await scroll(300));
    const jumps = await rounds(async (round) => {
        const start = await jump(round / ROUNDS);
        return (await shown(`[aria-rowindex="${Math.floor((files * round) / ROUNDS) + 1}"] .entry-link`)) - start;
    });
    report("a jump with the scroll bar", "ms", jumps);
    const scans = await rounds(() => {
        const start = performance.now();
        execFileSync("ls", ["-f", server.path("data/large")], { stdio: "ignore" });
        return performance.now() - start;
    });
    report("baseline: `ls -f` of that folder", "ms", scans);
}

/** Goes from page to page while a program reads. It never reloads, and forces no garbage collection. */
async function memory() {
    makeLargeFolder();
    await openLink();
    const pages = ["overview", "files/data/large", "workers", "files/data/0.csv", "mounts", "configuration"];
    const samples = [];
    for (const end = Date.now() + values.minutes * 60_000; Date.now() < end;) {
        await visit(`#/${pages[samples.length % pages.length]}`);
        await Promise.all([sleep(PAGE_INTERVAL_MS), scroll(120), server.run("cat", "/data/1.csv")]);
        await shown(".session .badge.good");
        samples.push(await tab.megabytes());
    }
    const quarter = Math.ceil(samples.length / 4);
    report(`memory of the tab over ${values.minutes} minutes`, "MB", samples);
    report("the same, first quarter", "MB", samples.slice(0, quarter));
    report("the same, last quarter", "MB", samples.slice(-quarter));
}

const PARTS = { "first-page": firstPage, folder, memory };
const chosen = positionals.length > 0 ? positionals : Object.keys(PARTS);
if (!chosen.every((name) => name in PARTS)) throw new Error(`the parts are: ${Object.keys(PARTS).join(", ")}`);

for (let index = 0; index < 100; index++) server.write(`data/${index}.csv`, "a,b,c\n".repeat(1000));
await server.start();
console.log("| | median | least | most | samples |\n|---|---|---|---|---|");
for (const name of chosen) await PARTS[name]();
await tab.close();
await server.stop();
