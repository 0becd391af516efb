// A card with a table that is sorted and filtered in the browser.

import { count } from "../format.js";
import { html, useState } from "../vendor/preact.js";
import { Card, Empty, Icon, SearchBox } from "./elements.js";

const ROWS_MAX = 200;

const compare = (a, b) => (typeof a === "number" ? a - b : String(a).localeCompare(String(b), "en", { numeric: true }));

/** A column header that sorts by `by`. The `order` is `{ by, descending }`. */
export function SortHeader({ as = "th", by, order, onOrder, children, ...rest }) {
  const isSorted = order.by === by;
  const [direction, icon] = order.descending ? ["descending", "ArrowDown"] : ["ascending", "ArrowUp"];
  return html`
    <${as} role="columnheader" aria-sort=${isSorted ? direction : undefined} ...${rest}>
      <button class="sort" onClick=${() => onOrder({ by, descending: isSorted && !order.descending })}>
        ${children}${isSorted && html`<${Icon} name=${icon} />`}
      </button>
    <//>`;
}

/**
 * A column is `{ title, value(row), show(value, row), class }`. Rows are sorted and filtered by `value`; a column without
 * one holds actions. `empty` is shown if there are no rows, and the children above the table. At first the rows are
 * sorted by the column `sortedBy`, `descending` if that is set.
 */
export function Table({ title, columns, rows, empty, sortedBy = 0, descending = false, children }) {
  const [order, setOrder] = useState({ by: sortedBy, descending });
  const [filter, setFilter] = useState("");
  if (rows.length === 0) return html`<${Card} title=${title} flush>${empty}<//>`;

  const key = columns[order.by].value;
  const matching = rows
    .filter((row) => columns.some(({ value }) => `${value?.(row) ?? ""}`.toLowerCase().includes(filter.toLowerCase())))
    .sort((a, b) => compare(key(a), key(b)) * (order.descending ? -1 : 1));
  const header = (column, index) =>
    column.value
      ? html`<${SortHeader} class=${column.class} by=${index} order=${order} onOrder=${setOrder}>${column.title}<//>`
      : html`<th><span class="visually-hidden">${column.title}</span></th>`;
  const cells = (row) =>
    columns.map(
      ({ title, value, show = String, class: name }) => html`
        <td class=${name} data-title=${title}><div>${show(value?.(row), row)}</div></td>`,
    );

  return html`
    <${Card} title=${title} aside=${html`<${SearchBox} label="Filter" value=${filter} onInput=${setFilter} />`} flush>
      ${children}
      <div class="scroll">
        <table class="records">
          <thead><tr>${columns.map(header)}</tr></thead>
          <tbody>${matching.slice(0, ROWS_MAX).map((row) => html`<tr>${cells(row)}</tr>`)}</tbody>
        </table>
      </div>
      ${matching.length === 0 && html`<${Empty} icon="Search" title="Nothing matches the filter" />`}
      ${
        matching.length > ROWS_MAX &&
        html`
        <p class="card-body muted">${ROWS_MAX} of ${count(matching.length)} rows. Sort or filter to see the others.</p>`
      }
    <//>`;
}
