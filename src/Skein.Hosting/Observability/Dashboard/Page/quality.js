import { cardNode, htmlNode, numberText, percentText, plotNode, scrollNode, svgNode, tableNode } from './nodes.js';

/**
 * The charts of a model's errors on held-out rows. A run may lack the optional fields.
 * @typedef {{ rows: number, predicted: number, observed: number }} CalibrationGroup
 * @typedef {{ label: string, false_positive_rate: number[], recall: number[], precision: number[], calibration?: CalibrationGroup[] }} ClassCurve
 * @typedef {{ threshold: number, rows: number, precision?: number, recall: number, f1: number }} ThresholdResult
 * @typedef {{ labels: string[], confusion: number[][], omitted_classes: number, curves: ClassCurve[], positive_label?: string,
 *   thresholds?: ThresholdResult[] }} QualityCharts
 * @typedef {{ by_prediction: { prediction: number, low: number, median: number, high: number }[], limit: number, histogram: number[] }} Residuals
 */

/**
 * Returns the cards of a classifier: its thresholds, calibration, confusion matrix and curves.
 * @param {QualityCharts} charts
 * @param {number} threshold The one that the model uses.
 * @param {Record<string, number>} metrics The run's test metrics.
 */
export function classifierCards(charts, threshold, metrics) {
  const { curves, thresholds } = charts;
  return [
    ...(thresholds ? [thresholdCard(thresholds, threshold, charts, metrics)] : []),
    ...(curves.some(curve => curve.calibration) ? [calibrationCard(curves)] : []),
    ...(curves.length === 0 ? [] : [
      curveCard('Precision-recall curve', 'Each point is a threshold. Finding more of a class costs precision.', curves, 'Recall', 'Precision',
        curve => [[0, curve.precision[0]], ...curve.recall.map((recall, at) => [recall, curve.precision[at]])]),
      curveCard('ROC curve', 'The area under it is the AUC. Guessing follows the diagonal.', curves, 'False positive rate', 'True positive rate',
        curve => [[0, 0], ...curve.recall.map((recall, at) => [curve.false_positive_rate[at], recall])]),
    ]),
    confusionCard(charts),
  ];
}

/**
 * Returns the cards of a regression: its residuals by prediction, and their histogram.
 * @param {Residuals} residuals
 */
export function residualCards({ by_prediction: groups, limit, histogram }) {
  const reach = Math.max(...groups.flatMap(group => [-group.low, group.high]));
  const [first, last] = [groups[0].prediction, groups[groups.length - 1].prediction];
  const spread = plotNode('Residuals by prediction', { title: 'Prediction', low: first, high: last }, { title: 'Residual', low: -reach, high: reach });
  const band = [...groups.map(group => [group.prediction, group.low]), ...groups.toReversed().map(group => [group.prediction, group.high])];
  spread.plot.append(
    svgNode('polygon', { points: spread.place(band) }), svgNode('polyline', { points: spread.place([[first, 0], [last, 0]]), class: 'ideal' }),
    svgNode('polyline', { points: spread.place(groups.map(group => [group.prediction, group.median])), stroke: 'var(--line-0)' }),
    ...groups.map(group => svgNode('circle', { cx: spread.x(group.prediction), cy: spread.y(group.median), r: 2.5, fill: 'var(--line-0)' })));

  const edge = limit || 1, width = (2 * edge) / histogram.length;
  const counts = plotNode('Histogram of residuals', { title: 'Residual', low: -edge, high: edge }, { title: 'Rows', low: 0, high: Math.max(...histogram, 5) });
  counts.plot.append(...histogram.map((rows, bin) => svgNode('rect', {
    x: counts.x(bin * width - edge) + 0.5, y: counts.y(rows), width: counts.x(width) - counts.x(0) - 1, height: counts.y(0) - counts.y(rows),
  })));
  return [
    cardNode('Residuals by prediction', 'A residual is the true value minus the prediction. The line is their median, and 80 % are in the band.', spread.plot),
    cardNode('Size of the residuals', `99 % of the predictions are within ${numberText(limit)} of the true value.`, counts.plot),
  ];
}

/**
 * @param {ThresholdResult[]} results
 * @param {number} threshold
 * @param {QualityCharts} charts
 * @param {Record<string, number>} metrics
 */
function thresholdCard(results, threshold, { labels, confusion, positive_label: label }, { f1 }) {
  const chosen = results.findIndex(result => result.threshold === threshold);
  // A threshold that was tuned on these rows flatters them. The run's metrics decide each row by the best threshold of the other rows.
  const isCrossFitted = chosen >= 0 && Math.abs(results[chosen].f1 - f1) > 5e-4;
  const shown = isCrossFitted ? results.with(chosen, { threshold, f1, ...countFlags(confusion, labels.indexOf(label ?? '')) }) : results;
  const rows = shown.map((result, at) => [
    `${numberText(result.threshold)}${at === chosen ? ' (in use)' : ''}`, numberText(result.rows), percentText(result.precision),
    percentText(result.recall), result.f1.toFixed(3),
  ]);
  return cardNode(
    'Decision threshold',
    `A row is flagged as “${label}” from this probability upwards. Precision is the share of flags that are right, and recall the share of cases found.`,
    tableNode(['Threshold', 'Flagged', 'Precision', 'Recall', 'F1'], rows, chosen),
    isCrossFitted ? htmlNode('p', 'hint', 'The row in use is cross-validated, because these rows chose its threshold. The other rows are not.') : '',
    htmlNode('p', 'hint', 'To use another, pass ', htmlNode('code', '', '--threshold'), ' to predict or export.'));
}

/**
 * Returns the flagged rows, precision and recall of a confusion matrix of two classes.
 * @param {number[][]} confusion
 * @param {number} positive
 */
function countFlags(confusion, positive) {
  const negative = 1 - positive, found = confusion[positive][positive], rows = found + confusion[negative][positive];
  return { rows, precision: rows > 0 ? found / rows : undefined, recall: found / (found + confusion[positive][negative]) };
}

/** @param {ClassCurve[]} curves */
function calibrationCard(curves) {
  const shares = curves.flatMap(curve => curve.calibration ?? []).flatMap(group => [group.predicted, group.observed]);
  const high = Math.min(1, 1.1 * Math.max(...shares));
  const { plot, x, y, place } = plotNode('Calibration', { title: 'Predicted probability', low: 0, high }, { title: 'Observed share', low: 0, high });
  plot.append(svgNode('polyline', { points: place([[0, 0], [high, high]]), class: 'ideal' }));
  for (const [at, curve] of curves.entries()) {
    const points = (curve.calibration ?? []).map(group => [group.predicted, group.observed]), own = `var(--line-${at})`;
    plot.append(
      svgNode('polyline', { points: place(points), stroke: own }),
      ...points.map(([right, up]) => svgNode('circle', { cx: x(right), cy: y(up), r: 3, fill: own })));
  }
  return cardNode('Calibration', 'Each point is about a tenth of the rows. On the diagonal, a probability of 0.3 comes true 3 times in 10.', classKey(curves), plot);
}

/**
 * @param {string} title
 * @param {string} hint
 * @param {ClassCurve[]} curves
 * @param {string} across
 * @param {string} upwards
 * @param {(curve: ClassCurve) => number[][]} pointsOf
 */
function curveCard(title, hint, curves, across, upwards, pointsOf) {
  const { plot, place } = plotNode(title, { title: across, low: 0, high: 1 }, { title: upwards, low: 0, high: 1 });
  plot.append(...curves.map((curve, at) => svgNode('polyline', { points: place(pointsOf(curve)), stroke: `var(--line-${at})` })));
  return cardNode(title, hint, classKey(curves), plot);
}

/** @param {{ label: string }[]} curves */
export function classKey(curves) {
  return htmlNode('div', 'key', ...(curves.length < 2 ? [] : curves).map((curve, at) => {
    const entry = htmlNode('span', '', htmlNode('i', 'dot'), curve.label);
    entry.style.setProperty('--own', `var(--line-${at})`);
    return entry;
  }));
}

/** @param {QualityCharts} charts */
function confusionCard({ labels, confusion, omitted_classes: omitted }) {
  const isLarge = labels.length > 4;
  const rows = confusion.map((counts, actual) => {
    const total = Math.max(1, counts.reduce((sum, count) => sum + count, 0));
    return htmlNode('tr', '', htmlNode('th', '', labels[actual]), ...counts.map((count, predicted) => {
      const cell = htmlNode('td', actual === predicted ? 'right' : 'wrong', count === 0 && isLarge ? '' : String(count));
      cell.style.setProperty('--part', `${(40 * count) / total}%`);
      cell.title = `${labels[actual]} predicted as ${labels[predicted]}: ${count}`;
      return cell;
    }));
  });
  const heads = htmlNode('tr', '', htmlNode('td', ''), ...labels.map(label => htmlNode('th', isLarge ? 'upright' : '', label)));
  const shown = omitted > 0 ? ` The ${labels.length} classes with the most errors are shown, of ${labels.length + omitted}.` : '';
  const card = cardNode(
    'Confusion matrix', `Rows are true classes, columns predictions.${shown}`, scrollNode(htmlNode('table', 'confusion', heads, ...rows)));
  card.classList.toggle('wide', labels.length > 8);
  return card;
}
