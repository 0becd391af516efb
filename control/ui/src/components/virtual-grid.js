// A grid of any number of rows, of which only the visible ones are in the document.
//
// Browsers limit the height of an element, to about 11 million pixels on a dense screen. Beyond HEIGHT_MAX, one pixel
// of scrolling therefore stands for `scale` pixels of rows. The wheel and the keys still move at their usual speed.

import { recall, remember } from "../router.js";
import { html, useId, useLayoutEffect, useRef, useState } from "../vendor/preact.js";

const ROW_HEIGHT = 40;
const HEIGHT_MAX = 8_000_000;
const OVERSCAN_ROWS = 6;

const clamp = (value, low, high) => Math.max(low, Math.min(value, high));

/** The scroll position and the height of `element`, without its header row. */
function useViewport(element) {
  const [viewport, setViewport] = useState({ top: 0, height: 0 });
  const measure = () =>
    setViewport({ top: element.current.scrollTop, height: element.current.clientHeight - ROW_HEIGHT });
  useLayoutEffect(() => {
    const observer = new ResizeObserver(measure);
    observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  return [viewport, measure];
}

/**
 * `cells(index, isActive)` renders a row, `onRange(first, end)` tells which rows are needed, and `keys` maps names of
 * keys to functions of the active row's index. A new `source` starts at the top again, but Back returns to the
 * row that was opened.
 */
export function VirtualGrid({ label, source, total, header, cells, onRange, keys }) {
  const element = useRef();
  const id = useId();
  const [viewport, measure] = useViewport(element);
  const [chosen, setChosen] = useState(0);

  const height = Math.min(total * ROW_HEIGHT, HEIGHT_MAX);
  const scale = height < HEIGHT_MAX ? 1 : (total * ROW_HEIGHT - viewport.height) / (height - viewport.height);
  const position = viewport.top * scale;
  const first = clamp(Math.floor(position / ROW_HEIGHT) - OVERSCAN_ROWS, 0, total);
  const end = clamp(Math.ceil((position + viewport.height) / ROW_HEIGHT) + OVERSCAN_ROWS, first, total);
  const active = clamp(chosen, first, end - 1);

  function moveTo(index) {
    const lowest = Math.ceil(((index + 1) * ROW_HEIGHT - viewport.height) / scale);
    const highest = Math.floor((index * ROW_HEIGHT) / scale);
    element.current.scrollTop = Math.min(Math.max(viewport.top, lowest), highest);
    setChosen(index);
    measure();
  }
  useLayoutEffect(() => {
    // The keys work as soon as the page opens, unless the user is somewhere else already.
    if (document.activeElement.contains(element.current)) element.current.focus({ preventScroll: true });
  }, []);
  useLayoutEffect(() => {
    const { top = 0, active = 0 } = recall(label) ?? {};
    remember(label, null);
    element.current.scrollTop = top;
    setChosen(active);
    measure();
  }, [source]);
  useLayoutEffect(() => onRange(first, end), [source, first, end]);

  const rememberPlace = () => remember(label, { top: viewport.top, active });

  function onKeyDown(event) {
    if (event.target !== element.current || event.altKey || event.ctrlKey || event.metaKey) return;
    const page = Math.floor(viewport.height / ROW_HEIGHT);
    const step = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, End: total, Home: -total }[event.key];
    if (event.key === "Enter") rememberPlace();
    if (step) moveTo(clamp(active + step, 0, total - 1));
    else if (keys[event.key]) keys[event.key](active);
    else return;
    event.preventDefault();
  }
  function onWheel(event) {
    if (event.ctrlKey) return;
    event.preventDefault();
    element.current.scrollTop += Math.sign(event.deltaY) * Math.ceil(Math.abs(event.deltaY) / scale);
  }
  const row = (index) => html`
    <div role="row" key=${index} id="${id}-${index}" aria-rowindex=${index + 2} class=${index === active ? "active" : ""}
      onPointerMove=${() => setChosen(index)} onClick=${(event) => event.target.closest("a") && rememberPlace()}>
      ${cells(index, index === active)}
    </div>`;

  return html`
    <div ref=${element} class="virtual-grid" style=${{ "--row-height": `${ROW_HEIGHT}px` }} role="grid" tabindex="0"
      aria-label=${label} aria-rowcount=${total + 1} aria-activedescendant=${end > first ? `${id}-${active}` : undefined}
      onScroll=${measure} onKeyDown=${onKeyDown} onWheel=${scale > 1 ? onWheel : undefined}>
      <div role="row" aria-rowindex="1">${header}</div>
      <div role="rowgroup" style=${{ height: `${height}px` }}>
        <div style=${{ translate: `0 ${Math.round(viewport.top + first * ROW_HEIGHT - position)}px` }}>
          ${Array.from({ length: end - first }, (_, offset) => row(first + offset))}
        </div>
      </div>
    </div>`;
}
