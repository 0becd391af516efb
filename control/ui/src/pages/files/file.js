// A file: its contents, its state, and where its blocks are cached.

import { Button, Card, Facts, Time, Usage } from "../../components/elements.js";
import { bytes, plural, visible } from "../../format.js";
import { Preview } from "../../preview/index.js";
import { fileLink } from "../../router.js";
import { html } from "../../vendor/preact.js";
import { download, persist } from "./actions.js";
import { Blocks } from "./blocks.js";
import { PathButtons, PathHeader, State, Writer } from "./header.js";

const facts = (file) => ({
  State: html`<${State} state=${file.state} />`,
  Size: html`<span title=${plural(file.length, "byte")}>${bytes(file.length)}</span>`,
  Modified: html`<${Time} ms=${file.modified_ms} />`,
  "Pinned by": file.pinned_by && html`<a href=${fileLink(file.pinned_by)}>${file.pinned_by}</a>`,
  URI: file.uri && html`<code class="version">${visible(file.uri)}</code>`,
  Owner: file.owner,
  Group: file.group,
  Mode: file.mode?.replace(/^0/, ""),
  Version: file.version && html`<code class="version">${file.version}</code>`,
});

export const File = ({ file }) => html`
  <${PathHeader} path=${file.path}>
    <${PathButtons} file=${file} />
    <${Button} tone="good" icon="Download" onClick=${() => download(file)}>Download<//>
  <//>
  ${file.writer && html`<${Writer} ...${file.writer} />`}
  <div class="with-aside">
    <div class="stack">
      <${Preview} file=${file} />
      ${file.length > 0 && html`<${Blocks} key=${file.block_count} file=${file} />`}
    </div>
    <${Card} title="Details">
      <${Usage} label="Cached" used=${file.cached_bytes} capacity=${file.length} />
      <${Facts} facts=${facts(file)} />
      ${file.state === "memory-only" && html`<${Button} icon="Database" onClick=${() => persist(file.path)}>Persist<//>`}
    <//>
  </div>`;
