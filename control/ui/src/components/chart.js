// A line chart of the last minutes. The legend shows the newest values, or those under the pointer.

import { duration } from "../format.js";
import { html, useState } from "../vendor/preact.js";
import { Card, Swatch, seriesColor } from "./elements.js";

const MINUTE_MS = 60_000;

export const binaryCeiling = (peak) => Math.max(1024 ** 2, 2 ** Math.ceil(Math.log2(peak)));

export function decimalCeiling(peak) {
  const step = Math.max(10, 10 ** Math.floor(Math.log10(peak)));
  return step * (Math.floor(peak / step) + 1);
}

/** A series is `{ label, value(point) }`, and each point has a `time_ms`. The axis ends at `ceiling(peak)`. */
export function Chart({ title, points, series, format, ceiling }) {
  const [pointer, setPointer] = useState(null);
  const last = points.at(-1);
  const spanMs = MINUTE_MS * (Math.ceil((last?.time_ms - points[0]?.time_ms) / MINUTE_MS) || 1);
  const peak = Math.max(0, ...series.flatMap(({ value }) => points.map(value)));
  const top = ceiling(peak);
  const x = (point) => 100 - (100 * (last.time_ms - point.time_ms)) / spanMs;
  const hovered = pointer === null ? undefined : points.find((point) => x(point) >= pointer);
  const shown = hovered ?? last;

  function onPointerMove(event) {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    setPointer((100 * (event.clientX - left)) / width);
  }
  function line({ value }, index) {
    const path = `M${points.map((point) => [x(point), 100 - (100 * value(point)) / top]).join("L")}`;
    return html`
      <path d="${path}V100H${x(points[0])}Z" fill=${seriesColor(index)} opacity="0.1" />
      <path d=${path} fill="none" stroke=${seriesColor(index)} stroke-width="1.75" />`;
  }
  const legend = ({ label, value }, index) => html`
    <li>
      <small><${Swatch} color=${seriesColor(index)} />${label}</small>
      <strong>${format(shown ? value(shown) : 0)}</strong>
    </li>`;

  return html`
    <${Card} title=${title} aside=${hovered && html`<small>${new Date(hovered.time_ms).toLocaleTimeString()}</small>`}>
      <ul class="legend">${series.map(legend)}</ul>
      <div class="chart" aria-hidden="true">
        <div class="y-axis number">${[top, top / 2, 0].map((value) => html`<span>${format(value)}</span>`)}</div>
        <svg viewBox="0 0 100 100" preserveAspectRatio="none"
          onPointerMove=${onPointerMove} onPointerLeave=${() => setPointer(null)}>
          <path d="M0,0H100M0,50H100M0,100H100" stroke="var(--line)" />
          ${last && series.map(line).reverse()}
          ${hovered && html`<path d="M${x(hovered)},0V100" stroke="var(--muted)" />`}
        </svg>
        <div class="x-axis row spread"><span>${duration(spanMs / 1000)} ago</span><span>now</span></div>
      </div>
    <//>`;
}
