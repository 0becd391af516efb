// Browsing, previews and actions on files. Results are checked in the mounted folder, or with the command line.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";
import { parquetWriteBuffer } from "hyparquet-writer";
import { browserTests, eventually } from "./browser.js";
import { Server } from "./server.js";

const server = new Server();
await server.start();
const browserTest = await browserTests(server);

/** A test that begins in a folder of its own, with these files. */
function test(name, { folder, files, ...options }, body) {
  for (const [file, contents] of Object.entries(files)) server.write(`data/${folder}/${file}`, contents);
  browserTest(name, { path: `/data/${folder}`, ...options }, body);
}

const stat = async (path) => (await server.json("stat", path))[0];

function put(query) {
  const headers = { Authorization: `Bearer ${server.read("home/token").trim()}` };
  return request(`${server.origin}/api/v1/content?${query}`, { method: "PUT", headers }, (response) =>
    response.resume(),
  );
}

const TREE = { "a.txt": "333", "b.txt": "1", "c.txt": "22", "sub/b.log": "" };

test("filter, sort, search, and changes by others", { folder: "find", files: TREE }, async (user, page) => {
  await user.fill("Search by name", ".txt");
  await user.seesNames("a.txt", "b.txt", "c.txt");
  await user.click("Size");
  await user.seesNames("b.txt", "c.txt", "a.txt");
  await user.click("Size");
  await user.seesNames("a.txt", "c.txt", "b.txt");
  await server.run("rm", "/data/find/c.txt");
  await user.seesNames("a.txt", "b.txt");
  await user.fill("Search by name", "log");
  await user.sees("No name matches");
  await user.find("checkbox", "In subfolders").check();
  await user.follow("sub/b.log");
  await user.sees("This file is empty");
  await page.goBack();
  await user.seesNames("sub/b.log");
});

test("how much is cached, and the URI", { folder: "share", files: TREE }, async (user, page) => {
  await server.run("load", "/data/share/b.txt");
  await page.reload();
  const shares = () => page.locator("[role=gridcell].entry-cached", { hasText: "%" }).allTextContents();
  await eventually(async () => assert.deepEqual(await shares(), ["0%", "100%", "0%"]));
  await user.follow("b.txt");
  await user.sees(`file://${server.path("data/share/b.txt")}`);
});

test(
  "upload, replace, drop and download",
  { folder: "io", files: { old: "old" }, failures: /409/ },
  async (user, page) => {
    const contents = "0123456789".repeat(1_000_000);
    const [chooser] = await Promise.all([page.waitForEvent("filechooser"), user.click("Upload")]);
    for (const name of ["old", "new"]) server.write(name, contents);
    await chooser.setFiles([server.path("old"), server.path("new")]);
    await user.sees("Replace 1 file?");
    assert.equal(server.read("data/io/old"), "old");
    await user.click("Replace");
    await eventually(() => assert.ok(server.read("data/io/old") === contents));

    await page.locator(".directory").evaluate((element) => {
      const dataTransfer = new DataTransfer();
      dataTransfer.items.add(new File([], "dropped"));
      element.dispatchEvent(new DragEvent("drop", { dataTransfer }));
    });
    await user.seesNames("dropped", "new", "old");
    await user.find("link", "new").hover();
    const [download] = await Promise.all([page.waitForEvent("download"), user.click("Download new")]);
    assert.equal(download.suggestedFilename(), "new");
    assert.ok(readFileSync(await download.path(), "utf8") === contents);
  },
);

test("create, rename and delete", { folder: "edit", files: TREE, failures: /409|404/ }, async (user) => {
  await user.click("New folder");
  await user.fill("Name", "made");
  await user.click("Create");
  await user.find("link", "made").waitFor();
  await user.follow("a.txt");
  await user.sees("Details");
  await user.click("Rename");
  await user.fill("New name", "b.txt");
  await user.click("Rename");
  await user.sees("exists", user.find("alert"));
  await user.fill("New name", "/data/edit/made/z.txt");
  await user.click("Rename");
  await user.follow("made");
  await user.seesNames("z.txt");
  await user.click("Delete");
  await user.sees("/data/edit/made and everything in it");
  await user.click("Cancel");
  assert.equal(server.read("data/edit/made/z.txt"), "333");
  await user.click("Delete");
  await user.click("Delete");
  await user.seesAll("h1", ["edit"]);
  assert.ok(!server.has("data/edit/made"));
  await user.visit("#/files/data/edit/made");
  await user.sees("no such file", user.find("alert"));
});

test("load, free, pin and unpin", { folder: "cache", files: { x: Buffer.alloc(1024 ** 2) } }, async (user) => {
  await user.click("Load");
  await user.sees("Loaded 1 file (1 MiB)");
  await user.follow("x");
  await user.sees("Binary files have no preview");
  await user.sees("Memory 1 MiB");
  await user.click("Free");
  await user.sees("Not cached");
  assert.equal((await stat("/data/cache/x")).cached_bytes, 0);
  await user.click("Pin");
  await user.sees("Pinned by");
  assert.equal((await stat("/data/cache/x")).pinned_by, "/data/cache/x");
  await user.click("Unpin");
  await user.sees("Unpinned");
  assert.equal((await stat("/data/cache/x")).pinned_by, null);
});

test("a file shows its writer, and can be persisted", { folder: "write", files: TREE }, async (user) => {
  const writer = put("path=/data/write/x&write_type=must-cache");
  writer.write("begun");
  await user.sees("x is being written");
  writer.end();
  await eventually(() => stat("/data/write/x"));
  await user.click("Refresh");
  await user.follow("x Not persisted");
  await user.click("Persist");
  await eventually(() => assert.equal(server.read("data/write/x"), "begun"));
});

test("the keyboard alone is enough", { folder: "keys", files: { a: "", b: "", c: "last" } }, async (user) => {
  await user.seesNames("a", "b", "c");
  await user.press("ArrowDown", "F2", "Escape", "F2", "b", "2", "Enter");
  await user.seesNames("a", "b2", "c");
  await user.press("Home", "Delete", "Tab", "Enter");
  await user.seesNames("b2", "c");
  await user.press("End", "Enter");
  await user.seesAll("pre", ["last"]);
  await user.press("Tab", "Tab", "Tab", "Enter");
  await user.seesNames("b2", "c");
  await user.press("Backspace");
  await user.seesAll("h1", ["data"]);
});

const MARKUP = "<img src=x onerror=alert(1)>";
const ODD_NAMES = [
  MARKUP,
  `"'><svg onload=alert(2)>.html`,
  "a#b?c=d&e+f %41 100%",
  "javascript:alert(3)",
  "日本語 &amp;",
];
const ODD_FILES = Object.fromEntries(ODD_NAMES.map((name) => [name, `<script>alert(4)</script>${name}`]));

test("names and contents are never markup", { folder: MARKUP, files: ODD_FILES }, async (user, page) => {
  for (const [name, contents] of Object.entries(ODD_FILES)) {
    await user.find("grid").getByText(name).click();
    await user.seesAll("h1, pre", [name, contents]);
    await user.click("Delete");
    await user.sees(`Delete ${name}?`);
    await user.click("Delete");
    await user.sees(`Deleted /data/${MARKUP}/${name}`);
    assert.equal(await page.locator("[onerror], [onload], body script").count(), 0);
  }
  await user.sees("This folder is empty");
});

function parquet(length, options) {
  const columnData = [
    { name: "id", type: "INT64", data: Array.from({ length }, (_, index) => 2n ** 60n + BigInt(index)) },
    { name: "text", type: "STRING", data: Array.from({ length }, (_, index) => `${index}`.padEnd(1000, ".")) },
  ];
  return Buffer.from(parquetWriteBuffer({ columnData, rowGroupSize: length, ...options }));
}

const PREVIEWS = {
  "quoted.csv": `a,b\n"1,""2""\n3",${MARKUP}\n${"x,y\n".repeat(50_000)}`,
  "script.svg": '<svg xmlns="http://www.w3.org/2000/svg" width="30" height="20"><script>alert(1)</script></svg>',
  "snappy.parquet": parquet(3),
  "gzip.parquet": parquet(4, { codec: "GZIP", compressors: { GZIP: gzipSync } }),
  "large.parquet": parquet(20_000, { codec: "UNCOMPRESSED" }),
  "broken.parquet": "This is not a Parquet file.",
};

test("previews of tables and images read only the head", { folder: "view", files: PREVIEWS }, async (user, page) => {
  server.write(
    "data/view/shot.png",
    await page.screenshot({ clip: { x: 0, y: 0, width: 64, height: 48 }, caret: "initial" }),
  );
  let received = 0;
  page.on("response", (response) => (received += Number(response.headers()["content-length"] ?? 0)));
  const parquetRow = ["1152921504606846976", "0".padEnd(200, ".")];
  for (const [name, note, firstRow = []] of [
    ["quoted.csv", "First 100 rows", ['1,"2"\n3', MARKUP]],
    ["snappy.parquet", "3 of 3 rows", parquetRow],
    ["gzip.parquet", "4 of 4 rows", parquetRow],
    ["large.parquet", "100 of 20,000 rows", parquetRow],
    ["broken.parquet", "Cannot show this file"],
    ["script.svg", "30 × 20"],
    ["shot.png", "64 × 48"],
  ]) {
    await user.visit(`#/files/data/view/${name}`);
    await user.sees(note);
    await user.seesAll(".preview tr:first-child td", firstRow);
  }
  assert.ok(received > 0 && received < PREVIEWS["large.parquet"].length / 3, `received ${received} bytes`);
  await user.audit("image");
});

const MANY = Object.fromEntries(Array.from({ length: 3000 }, (_, index) => [`f${1000 + index}`, ""]));

test("a large folder is fetched as it scrolls", { folder: "many", files: MANY }, async (user, page) => {
  await user.sees(/^3,000 items$/);
  await user.press("End");
  await user.sees("f3999");
  await user.find("grid").evaluate((grid) => (grid.scrollTop = grid.scrollHeight / 2));
  await user.follow("f2505");
  await user.sees("This file is empty");
  await page.goBack();
  await user.seesAll(".active .ellipsis", ["f2505"]);
  assert.ok((await user.find("row").count()) < 50);
  await user.fill("Search by name", "f1234");
  await user.seesNames("f1234");
});

browserTest(
  "the grid reaches rows beyond the browser's limit of height",
  { link: server.origin },
  async (user, page) => {
    const contents = `
      import { h, render } from "preact";
      import { VirtualGrid } from "../src/components/virtual-grid.js";
      const grid = h(VirtualGrid, { total: 1_000_000, cells: String, onRange() {}, keys: {} });
      const root = document.createElement("div");
      document.getElementById("app").replaceWith(Object.assign(root, { id: "app" }));
      render(h("main", null, h("div", { class: "directory" }, grid)), root);`;
    const script = await build({ stdin: { contents, resolveDir: import.meta.dirname }, bundle: true, write: false });
    await page.evaluate(script.outputFiles[0].text);
    async function seesRow(index) {
      const row = await page.getByText(String(index), { exact: true }).boundingBox();
      const grid = await user.find("grid").boundingBox();
      assert.ok(row.y >= grid.y && row.y + row.height <= grid.y + grid.height + 1, `row ${index} is at ${row.y}`);
    }
    await seesRow(15);
    await user.press("End");
    await seesRow(999_999);
    await user.find("grid").hover();
    await page.mouse.wheel(0, -4000);
    await seesRow(999_890);
    await user.press("Home");
    await seesRow(0);
  },
);
