// Tables that the user can sort by any column.

import {element, setRows} from './dom.js';

/**
 * A click on a column's header sorts by that column, a second click reverses the order, and a third
 * restores the order in which the rows were given.
 */
export class SortableTable {
  #table;
  #rows = [];
  #order = null; // {column, descending}

  constructor(table) {
    this.#table = table;
    for (const header of table.tHead.rows[0].cells) {
      const button = Object.assign(element('button', 'sort', header.textContent), {type: 'button'});
      button.addEventListener('click', () => this.#sortBy(header));
      header.replaceChildren(button);
    }
  }

  /** Is like dom.setRows. Each cell has a sortKey: a string, a number, or null if it is unknown. */
  setRows(rows) {
    this.#rows = rows;
    setRows(this.#table, this.#order ? sortRows(rows, this.#order) : rows);
  }

  #sortBy(header) {
    const column = header.cellIndex;
    const descendingFirst = !header.classList.contains('name');
    if (this.#order?.column !== column) {
      this.#order = {column, descending: descendingFirst};
    } else if (this.#order.descending === descendingFirst) {
      this.#order = {column, descending: !descendingFirst};
    } else {
      this.#order = null;
    }
    for (const other of header.parentElement.cells) other.ariaSort = null;
    if (this.#order) header.ariaSort = this.#order.descending ? 'descending' : 'ascending';
    this.setRows(this.#rows);
  }
}

/** Returns the rows in order of one column. Unknown values come last in both directions. */
function sortRows(rows, {column, descending}) {
  return rows.toSorted((first, second) => {
    const a = first[column].sortKey;
    const b = second[column].sortKey;
    if (a === null || b === null) return Number(a === null) - Number(b === null);
    const order = typeof a === 'string' ? a.localeCompare(b, 'en') : Number(a - b);
    return descending ? -order : order;
  });
}
