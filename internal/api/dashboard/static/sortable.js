// Tables that the user can sort by any column.

import {element, setRows} from './dom.js';

/**
 * A click on a column's header sorts by that column, a second click reverses the order, and a third
 * restores the order in which the rows were given.
 */
export class SortableTable {
  #table;
  #keys; // of the columns
  #rows = [];
  #maxRows;
  #order = null; // {column, descending}

  /** onSort receives the order that the user has chosen, in the form that setOrder takes. Only maxRows are shown. */
  constructor(table, onSort, maxRows = Infinity) {
    this.#table = table;
    this.#maxRows = maxRows;
    const headers = [...table.tHead.rows[0].cells];
    this.#keys = headers.map(header => header.textContent.toLowerCase().replace(/\W+/g, '-'));
    for (const header of headers) {
      const button = Object.assign(element('button', 'sort'), {type: 'button'});
      button.append(...header.childNodes);
      button.addEventListener('click', () => onSort(this.#orderAfterClick(header)));
      header.append(button);
    }
  }

  /** Is like dom.setRows. Each cell has a sortKey: a string, a number, or null if it is unknown. */
  setRows(rows) {
    this.#rows = rows;
    setRows(this.#table, (this.#order ? sortRows(rows, this.#order) : rows).slice(0, this.#maxRows));
  }

  /** Sorts by a column, such as "error-rate", or "-error-rate" for descending order. Other text restores the order. */
  setOrder(text = '') {
    const column = this.#keys.indexOf(text.replace(/^-/, ''));
    const descending = text.startsWith('-');
    this.#order = column < 0 ? null : {column, descending};
    for (const header of this.#table.tHead.rows[0].cells) {
      const direction = descending ? 'descending' : 'ascending';
      header.ariaSort = header.cellIndex === column ? direction : null;
    }
    this.setRows(this.#rows);
  }

  #orderAfterClick(header) {
    const column = header.cellIndex;
    const descendingFirst = !header.classList.contains('name');
    const order = descending => (descending ? '-' : '') + this.#keys[column];
    if (this.#order?.column !== column) return order(descendingFirst);
    return this.#order.descending === descendingFirst ? order(!descendingFirst) : '';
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
