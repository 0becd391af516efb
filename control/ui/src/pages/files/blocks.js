// The blocks of a file, with the worker and the tier of each copy.

import { get } from "../../api.js";
import { Badge, Button, Pending, Swatch, seriesColor } from "../../components/elements.js";
import { Table } from "../../components/table.js";
import { NONE, bytes, count, tierName } from "../../format.js";
import { cluster, useCluster } from "../../live.js";
import { useLiveQuery } from "../../store.js";
import { html, useState } from "../../vendor/preact.js";

const PAGE_BLOCKS = 64;

/** The pairs of tier and bytes of a copy, which may be missing. */
const tiersOf = (copy) => Object.entries(copy?.tiers ?? {}).filter(([, length]) => length > 0);
const tierColor = (tier) => seriesColor(Math.max(0, cluster.value?.tiers.findIndex(({ name }) => name === tier) ?? 0));
const workerAddress = (id) => cluster.value?.workers.find((worker) => worker.id === id)?.data ?? id;

const STATE_TONES = { Cached: "good", "Not persisted": "warning" };

function state({ copy }) {
  if (!copy) return "Not cached";
  if (copy.dirty) return "Not persisted";
  return copy.complete ? "Cached" : "Partly cached";
}

const tierUse = ([tier, length]) => html`
  <div><${Swatch} color=${tierColor(tier)} />${tierName(tier)} <span class="muted">${bytes(length)}</span></div>`;

const COLUMNS = [
  { title: "Block", value: (row) => row.index, show: (index) => html`<strong>#${index}</strong>` },
  { title: "State", value: state, show: (name) => html`<${Badge} tone=${STATE_TONES[name]}>${name}<//>` },
  { title: "Worker", value: ({ copy }) => (copy ? `${workerAddress(copy.worker)}, shard ${copy.shard}` : NONE) },
  {
    title: "Tier",
    value: ({ copy }) =>
      tiersOf(copy)
        .map(([tier]) => tierName(tier))
        .join(),
    show: (names, { copy }) => (names ? tiersOf(copy).map(tierUse) : NONE),
  },
  { title: "Size", class: "number", value: (row) => row.length, show: bytes },
];

const MapCell = ({ index, length, copies }) => html`
  <div title="Block ${index}">
    ${copies.flatMap(tiersOf).map(
      ([tier, cached]) => html`
      <div style=${{ width: `${(100 * cached) / length}%`, background: tierColor(tier) }} />`,
    )}
  </div>`;

const Pager = ({ offset, total, onOffset }) => html`
  <div class="row">
    <small>${count(offset)} to ${count(Math.min(offset + PAGE_BLOCKS, total) - 1)} of ${count(total)} blocks</small>
    ${offset > 0 && html`<${Button} onClick=${() => onOffset(offset - PAGE_BLOCKS)}>Previous<//>`}
    ${offset + PAGE_BLOCKS < total && html`<${Button} onClick=${() => onOffset(offset + PAGE_BLOCKS)}>Next<//>`}
  </div>`;

export function Blocks({ file: { path } }) {
  useCluster();
  const [offset, setOffset] = useState(0);
  const { data, error } = useLiveQuery(
    (signal) => get("/blocks", { path, offset, limit: PAGE_BLOCKS }, signal),
    [path, offset],
  );
  if (!data) return html`<${Pending} error=${error} />`;
  const rows = data.blocks.flatMap((block) =>
    block.copies.length > 0 ? block.copies.map((copy) => ({ ...block, copy })) : block,
  );
  return html`
    <${Table} title="Blocks" columns=${COLUMNS} rows=${rows}>
      ${
        data.total > 1 &&
        html`
        <div class="card-body stack">
          <div class="block-map" aria-hidden="true">${data.blocks.map(MapCell)}</div>
          ${data.total > PAGE_BLOCKS && html`<${Pager} offset=${offset} total=${data.total} onOffset=${setOffset} />`}
        </div>`
      }
    <//>`;
}
