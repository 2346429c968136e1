// DOM helpers. They update elements in place, so that a refresh keeps the focus and the text selection.
// Data enters the page only as text, never as HTML.

export const $ = id => document.getElementById(id);

export function element(tag, className, text = '') {
  return Object.assign(document.createElement(tag), {className, textContent: text});
}

export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Gives parent one child per item. create(index) returns a missing child, and update(child, item, index) fills it. */
export function setChildren(parent, items, create, update) {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  const children = [...parent.children];
  for (const [i, item] of items.entries()) update(children[i] ?? parent.appendChild(create(i)), item, i);
}

/**
 * Sets the body of a table. A cell is a string or {text, className, render}, and also gets the classes of its column.
 * The optional render(text) returns the nodes that show the text. A focused link keeps the focus if its row moves.
 */
export function setRows(table, rows) {
  const columns = [...table.tHead.rows[0].cells].map(header => header.className);
  const createCell = i => i === 0 ? Object.assign(element('th', ''), {scope: 'row'}) : element('td', '');
  const restoreFocus = rememberFocus(table.tBodies[0]);
  setChildren(table.tBodies[0], rows, () => element('tr', ''), (row, cells) => {
    setChildren(row, cells, createCell, (node, cell, i) => {
      const text = cell.text ?? cell;
      const linkChanged = Boolean(cell.href) !== (node.firstChild instanceof HTMLAnchorElement);
      if (node.textContent !== text || linkChanged) node.replaceChildren(...cell.render?.(text) ?? [text]);
      if (cell.href) node.firstChild.href = cell.href;
      node.className = `${columns[i]} ${cell.className ?? ''}`;
    });
  });
  restoreFocus();
}

/** Returns a function that gives the focus back to the link in body that has it now. The first cell identifies its row. */
function rememberFocus(body) {
  const link = document.activeElement;
  if (!body.contains(link)) return () => {};
  const {href} = link, {cellIndex} = link.closest('th, td'), name = link.closest('tr').cells[0].textContent;
  return () => {
    const rows = [...body.rows].filter(row => row.cells[0].textContent === name);
    const links = rows.flatMap(row => row.cells[cellIndex]?.querySelector('a') ?? []);
    (links.find(one => one.href === href) ?? links[0])?.focus({preventScroll: true});
  };
}

/** Returns a cell for setRows that is a link. */
export const linkCell = (text, href) => ({text, href, render: () => [element('a', '', text)]});

/** Sets the options of a select to [value, text] pairs. Unchanged options stay, so that an open list stays open. */
export function setOptions(select, options, selected) {
  setChildren(select, options, () => new Option(), (option, [value, text]) => {
    if (option.getAttribute('value') !== value) option.value = value;
    setText(option, text);
  });
  if (select.value !== selected) select.value = selected;
}

/** Shows the view's empty state, or hides it if message is null. */
export function setEmpty(message) {
  $('empty').hidden = !message;
  if (!message) return;
  const [title, text, command] = $('empty').children;
  setText(title, message.title);
  setText(text, message.text);
  setText(command, message.command ?? '');
  command.hidden = !message.command;
}

/** The fields with text that onTyping has not yet passed on. */
const typing = new WeakSet();

/** Calls action when the user pauses typing in input, unless the input has left the page. */
export function onTyping(input, action) {
  let timer;
  input.addEventListener('input', () => {
    clearTimeout(timer);
    typing.add(input);
    timer = setTimeout(() => {
      typing.delete(input);
      if (input.isConnected) action();
    }, 200);
  });
}

/**
 * Makes a field show a parameter of the fragment, even if the field has the focus, as it can after Back. Only newer
 * text stays, because onTyping is about to put that into the fragment.
 */
export function setField(input, value) {
  if (!typing.has(input) && input.value !== value) input.value = value;
}
