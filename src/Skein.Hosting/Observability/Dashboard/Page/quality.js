/**
 * The quality of a finished run's model, from its summary.
 * @typedef {{ label: string, false_positive_rate: number[], recall: number[], precision: number[] }} ClassCurve
 * @typedef {{ labels: string[], confusion: number[][], omitted_classes: number, curves: ClassCurve[] }} QualityCharts
 * @typedef {{ test_metrics?: Record<string, number>, baseline_metrics?: Record<string, number>, test_charts?: QualityCharts }} Quality
 */

/** @type {Record<string, string>} */
const metricTitles = {
  accuracy: 'Accuracy', auc: 'AUC', average_precision: 'Average precision', f1: 'F1', rmse: 'RMSE', mae: 'MAE', r2: 'R²',
};

// The plotting area of a curve within its view box.
const plotSide = 240, plotLeft = 44, plotTop = 8;

/**
 * Returns cards with the metrics beside the baseline's, the ROC and precision-recall curves, and the confusion matrix.
 * @param {Quality | null | undefined} result
 * @returns {HTMLElement[]}
 */
export function qualityCards(result) {
  if (!result?.test_metrics) return [];
  const charts = result.test_charts, cards = [metricsCard(result.test_metrics, result.baseline_metrics ?? {})];
  if (!charts) return cards;
  if (charts.curves.length > 0) {
    cards.push(
      curveCard('ROC curve', charts.curves, 'False positive rate', 'True positive rate',
        curve => [[0, 0], ...curve.recall.map((recall, at) => [curve.false_positive_rate[at], recall])]),
      curveCard('Precision-recall curve', charts.curves, 'Recall', 'Precision',
        curve => [[0, curve.precision[0]], ...curve.recall.map((recall, at) => [recall, curve.precision[at]])]));
  }
  return [...cards, confusionCard(charts)];
}

/**
 * @param {Record<string, number>} model
 * @param {Record<string, number>} baseline
 */
function metricsCard(model, baseline) {
  /** @param {number | undefined} value */
  const cell = value => htmlNode('td', 'number', value == null ? '–' : String(Number(value.toPrecision(4))));
  return htmlNode('section', 'card', htmlNode('h2', '', 'Metrics on held-out data'), htmlNode('table', '',
    htmlNode('tr', '', htmlNode('td', ''), htmlNode('th', 'number', 'Model'), htmlNode('th', 'number', 'Baseline')),
    ...Object.keys(model).map(name =>
      htmlNode('tr', '', htmlNode('td', '', metricTitles[name] ?? name), cell(model[name]), cell(baseline[name])))),
  htmlNode('p', 'hint', `The baseline always predicts the ${'rmse' in model ? 'mean' : 'most frequent class'} of the training data.`));
}

/**
 * @param {string} title
 * @param {ClassCurve[]} curves
 * @param {string} across
 * @param {string} upwards
 * @param {(curve: ClassCurve) => number[][]} pointsOf
 */
function curveCard(title, curves, across, upwards, pointsOf) {
  /** @param {number} share */
  const x = share => plotLeft + share * plotSide;
  /** @param {number} share */
  const y = share => plotTop + (1 - share) * plotSide;
  const plot = svgNode('svg', { viewBox: `0 0 ${x(1) + 12} ${y(0) + 36}`, role: 'img', 'aria-label': title });
  for (const tick of [0, 0.25, 0.5, 0.75, 1]) {
    plot.append(
      svgNode('path', { d: `M${x(tick)} ${y(0)}V${y(1)}M${x(0)} ${y(tick)}H${x(1)}`, stroke: 'var(--edge)' }),
      svgNode('text', { x: x(tick), y: y(0) + 15 }, String(tick)), svgNode('text', { x: x(0) - 15, y: y(tick) + 3 }, String(tick)));
  }
  plot.append(
    svgNode('text', { x: x(0.5), y: y(0) + 32 }, across), svgNode('text', { transform: `translate(10 ${y(0.5)}) rotate(-90)` }, upwards),
    ...curves.map((curve, at) => svgNode('polyline', {
      points: pointsOf(curve).map(([right, up]) => `${x(right)},${y(up)}`).join(' '), stroke: `var(--line-${at})`,
    })));
  const key = curves.map((curve, at) => {
    const entry = htmlNode('span', '', htmlNode('i', 'dot'), curve.label);
    entry.style.setProperty('--own', `var(--line-${at})`);
    return entry;
  });
  return htmlNode('section', 'card', htmlNode('h2', '', title), htmlNode('div', 'key', ...key), plot);
}

/** @param {QualityCharts} charts */
function confusionCard({ labels, confusion, omitted_classes: omitted }) {
  const isLarge = labels.length > 4;
  const rows = confusion.map((counts, actual) => {
    const total = Math.max(1, counts.reduce((sum, count) => sum + count, 0));
    return htmlNode('tr', '', htmlNode('th', '', labels[actual]), ...counts.map((count, predicted) => {
      const cell = htmlNode('td', actual === predicted ? 'right' : 'wrong', count === 0 && isLarge ? '' : String(count));
      cell.style.setProperty('--part', `${(60 * count) / total}%`);
      cell.title = `${labels[actual]} predicted as ${labels[predicted]}: ${count}`;
      return cell;
    }));
  });
  const heads = htmlNode('tr', '', htmlNode('td', ''), ...labels.map(label => htmlNode('th', isLarge ? 'upright' : '', label)));
  const scroll = htmlNode('div', 'scroll', htmlNode('table', 'confusion', heads, ...rows));
  scroll.tabIndex = 0;
  const shown = omitted > 0 ? ` The ${labels.length} classes with the most errors are shown, of ${labels.length + omitted}.` : '';
  return htmlNode('section', isLarge ? 'card wide' : 'card', htmlNode('h2', '', 'Confusion matrix'),
    htmlNode('p', 'hint', `Rows are true classes, columns predictions.${shown}`), scroll);
}

/**
 * @param {string} tag
 * @param {string} classes
 * @param {(Node | string)[]} content Strings stay text.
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
