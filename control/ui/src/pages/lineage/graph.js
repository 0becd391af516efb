// The graph of lineage records. Data flows from left to right.

import { html, useLayoutEffect, useRef } from "../../vendor/preact.js";

const NODE = { width: 168, height: 54 };
const GAP = { x: 44, y: 16 };
const MARGIN = 20;

const TONES = { persisted: "good", lost: "danger", failed: "danger", recomputing: "warning", checkpointing: "warning" };

export const toneOf = (state) => TONES[state] ?? "neutral";
export const recordLink = (id) => `#/lineage/${id}`;

/** Puts each record to the right of all its parents, in the first free row from that of its nearest parent on. */
function layOut(records) {
  const [nodes, taken] = [new Map(), new Set()];
  for (const record of records) {
    const parents = record.parents.flatMap((id) => nodes.get(id) ?? []);
    const column = Math.max(-1, ...parents.map((parent) => parent.column)) + 1;
    let row = parents.find((parent) => parent.column === column - 1)?.row ?? 0;
    // An edge must not run behind the nodes of a row.
    const isHidden = () => parents.some((parent) => parent.row === row && parent.column < column - 1);
    while (taken.has(`${column} ${row}`) || isHidden()) row += 1;
    taken.add(`${column} ${row}`);
    const [x, y] = [MARGIN + column * (NODE.width + GAP.x), MARGIN + row * (NODE.height + GAP.y)];
    nodes.set(record.id, { record, parents, column, row, x, y });
  }
  return [...nodes.values()];
}

function arrow(from, to) {
  const [x, y, endY] = [from.x + NODE.width, from.y + NODE.height / 2, to.y + NODE.height / 2];
  const middle = x + GAP.x / 2;
  return `M${x} ${y} C${middle} ${y} ${middle - 8} ${endY} ${x + GAP.x - 8} ${endY} H${to.x - 1} m-6 -4 l6 4 l-6 4`;
}

const Node = ({ record: { id, state, outputs }, x, y, selected }) => html`
  <a class=${toneOf(state)} href=${recordLink(id)} aria-current=${id === selected || undefined} title=${outputs.join("\n")}
    style=${{ left: `${x}px`, top: `${y}px`, width: `${NODE.width}px`, height: `${NODE.height}px` }}>
    <strong class="ellipsis">${outputs.map((path) => path.split("/").at(-1)).join(", ")}</strong>
    <small>${id} · ${state}</small>
  </a>`;

/** `records` has parents before their children. */
export function Graph({ records, selected }) {
  const nodes = layOut(records);
  const width = Math.max(...nodes.map(({ x }) => x)) + NODE.width + MARGIN;
  const height = Math.max(...nodes.map(({ y }) => y)) + NODE.height + MARGIN;
  const element = useRef();
  useLayoutEffect(() => {
    const node = nodes.find(({ record }) => record.id === selected);
    const { clientWidth, clientHeight } = element.current;
    if (node) element.current.scrollTo(node.x + (NODE.width - clientWidth) / 2, node.y - clientHeight / 2);
  }, [selected]);
  return html`
    <div class="scroll lineage-graph" ref=${element}>
      <svg width=${width} height=${height} aria-hidden="true">
        ${nodes.flatMap((node) => node.parents.map((parent) => html`<path d=${arrow(parent, node)} />`))}
      </svg>
      ${nodes.map((node) => html`<${Node} key=${node.record.id} ...${node} selected=${selected} />`)}
    </div>`;
}
