/**
 * Builds the elements of the result and study views. Strings stay text.
 * @typedef {{ title: string, low: number, high: number, ticks?: [number, string][] }} PlotAxis
 */

// The view box of a plot, and its plotting area.
const plotHeight = 262, plotLeft = 56, plotRightMargin = 16, plotTop = 8, plotBottom = 224;

/**
 * @param {string} tag
 * @param {string} classes
 * @param {(Node | string)[]} content
 */
export function htmlNode(tag, classes, ...content) {
  const element = document.createElement(tag);
  if (classes) element.className = classes;
  element.append(...content);
  return element;
}

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {string} [text]
 */
export function svgNode(tag, attributes, text = '') {
  const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.textContent = text;
  return element;
}

/**
 * @param {string} title
 * @param {string} hint Says how to read the content.
 * @param {(Node | string)[]} content
 */
export function cardNode(title, hint, ...content) {
  return htmlNode('section', 'card', htmlNode('h2', '', title), hint && htmlNode('p', 'hint', hint), ...content);
}

/**
 * Gives an element new content, but keeps the nodes that it can. Replacing them would take the focus, and swallow a click under way.
 * @param {Element} parent
 * @param {Node[]} children New nodes, whose only handler is `onclick`.
 */
export function patchChildren(parent, children) {
  for (const [at, child] of children.entries()) {
    const shown = parent.childNodes[at];
    if (!shown) parent.append(child);
    else if (shown instanceof HTMLElement && child instanceof HTMLElement && shown.tagName === child.tagName) patchElement(shown, child);
    else if (!shown.isEqualNode(child)) shown.replaceWith(child);
  }
  while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/**
 * @param {HTMLElement} shown
 * @param {HTMLElement} model
 */
function patchElement(shown, model) {
  for (const name of shown.getAttributeNames()) if (!model.hasAttribute(name)) shown.removeAttribute(name);
  for (const { name, value } of model.attributes) {
    // The page's policy forbids the style attribute, but not the property.
    if (name === 'style') shown.style.cssText = value;
    else if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
  shown.onclick = model.onclick;
  patchChildren(shown, [...model.childNodes]);
}

/**
 * Returns a function that tells whether its argument differs from that of its previous call. Views redraw only then.
 * @returns {(content: unknown) => boolean}
 */
export function trackChanges() {
  let previous = '';
  return content => {
    const text = JSON.stringify(content), hasChanged = text !== previous;
    previous = text;
    return hasChanged;
  };
}

/**
 * Lets wide content scroll, also by keyboard.
 * @param {HTMLElement} content
 */
export function scrollNode(content) {
  const scroll = htmlNode('div', 'scroll', content);
  scroll.tabIndex = 0;
  return scroll;
}

/**
 * Returns a table whose first column names its rows, and whose other columns are numbers.
 * @param {string[]} heads
 * @param {(Node | string)[][]} rows
 * @param {number} [chosen] The index of a row to highlight.
 */
export function tableNode(heads, rows, chosen) {
  /** @type {(tag: string, cells: (Node | string)[]) => HTMLElement[]} */
  const cellsOf = (tag, cells) => cells.map((cell, at) => htmlNode(tag, at === 0 ? '' : 'number', cell));
  return scrollNode(htmlNode('table', '', htmlNode('thead', '', htmlNode('tr', '', ...cellsOf('th', heads))),
    htmlNode('tbody', '', ...rows.map((row, at) => htmlNode('tr', at === chosen ? 'in-use' : '', ...cellsOf('td', row))))));
}

/**
 * @param {number | null | undefined} value
 * @param {number} [digits]
 */
export function numberText(value, digits = 4) {
  if (value == null) return '–';
  const size = Math.abs(value);
  if (size >= 1e9 || (size > 0 && size < 1e-4)) return value.toExponential(1).replace('e+', 'e');
  return value.toLocaleString('en', size >= 10 ** digits ? { maximumFractionDigits: 0 } : { maximumSignificantDigits: digits });
}

/** @param {number | null | undefined} share */
export const percentText = share => (share == null ? '–' : `${(100 * share).toFixed(1)} %`);

/**
 * Returns an empty plot with a grid, and the functions that place values in it.
 * @param {string} title
 * @param {PlotAxis} across
 * @param {PlotAxis} upwards
 * @param {number} [plotWidth]
 */
export function plotNode(title, across, upwards, plotWidth = 360) {
  const plotRight = plotWidth - plotRightMargin;
  /** @type {(axis: PlotAxis, value: number) => number} */
  const share = ({ low, high }, value) => (high > low ? (value - low) / (high - low) : 0.5);
  /** @param {number} value */
  const x = value => plotLeft + share(across, value) * (plotRight - plotLeft);
  /** @param {number} value */
  const y = value => plotBottom - share(upwards, value) * (plotBottom - plotTop);
  const plot = svgNode('svg', { viewBox: `0 0 ${plotWidth} ${plotHeight}`, role: 'img', 'aria-label': title });
  for (const [tick, text] of across.ticks ?? plotTicks(across)) {
    plot.append(svgNode('path', { d: `M${x(tick)} ${plotTop}V${plotBottom}`, class: 'grid' }), svgNode('text', { x: x(tick), y: plotBottom + 15 }, text));
  }
  for (const [tick, text] of plotTicks(upwards)) {
    plot.append(
      svgNode('path', { d: `M${plotLeft} ${y(tick)}H${plotRight}`, class: 'grid' }),
      svgNode('text', { x: plotLeft - 6, y: y(tick) + 3, class: 'end' }, text));
  }
  plot.append(
    svgNode('text', { x: (plotLeft + plotRight) / 2, y: plotHeight - 5 }, across.title),
    svgNode('text', { transform: `translate(10 ${(plotTop + plotBottom) / 2}) rotate(-90)` }, upwards.title));
  /** @param {number[][]} points */
  const place = points => points.map(([right, up]) => `${x(right)},${y(up)}`).join(' ');
  return { plot, x, y, place };
}

/**
 * Returns up to six round values of an axis, with their labels.
 * @param {PlotAxis} axis
 * @returns {[number, string][]}
 */
function plotTicks({ low, high }) {
  if (!(high > low)) return [[low, numberText(low)]];
  const power = 10 ** Math.floor(Math.log10((high - low) / 5));
  const step = power * ([1, 2, 5].find(factor => factor * power * 5.5 > high - low) ?? 10), first = Math.ceil(low / step);
  // Large values in a narrow range need more digits to differ.
  const digits = Math.min(15, Math.max(1, 1 + Math.ceil(Math.log10(Math.max(-low, high) / step))));
  const labels = new Intl.NumberFormat('en', { notation: step >= 1000 ? 'compact' : 'standard', maximumSignificantDigits: digits });
  return Array.from({ length: Math.floor(high / step + 1e-9) - first + 1 }, (_, at) => (first + at) * step + 0)
    .map(tick => [tick, labels.format(tick)]);
}

/**
 * Returns a bar for each named number, in proportion to the largest.
 * @param {[string, number][]} entries
 * @param {number} digits
 */
export function barsNode(entries, digits) {
  const largest = Math.max(...entries.map(([, value]) => value));
  return htmlNode('div', 'importance', ...entries.flatMap(([name, value]) => {
    const label = htmlNode('span', '', name), bar = htmlNode('i', '');
    label.title = name;
    bar.style.setProperty('--part', String(value > 0 ? value / largest : 0));
    return [label, htmlNode('div', 'bar', bar), htmlNode('span', 'number', numberText(value, digits))];
  }));
}
