import { detectionCards } from './detection.js';
import { forecastCard } from './forecast.js';
import { fineTuningCards, isFromScratch, languageGoal } from './language.js';
import { maskCards, maskClassCards } from './masks.js';
import { mistakesCard } from './mistakes.js';
import { barsNode, cardNode, htmlNode, numberText, percentText, tableNode, trackChanges } from './nodes.js';
import { classifierCards, residualCards } from './quality.js';
import { privacyCards, sentCards, unitOfEpsilon } from './sent.js';

/**
 * What a run achieved, for the person who owns the problem. Any field of the summary may be absent.
 * @typedef {Record<string, number>} Metrics
 * @typedef {{ kind: string, folds?: number, group_column?: string, time_column?: string, note?: string }} HeldOut
 * @typedef {{ measure: string, rows: number, columns: { name: string, importance: number }[] }} Importance
 * @typedef {{ model: string, weight: number, validation_metrics?: Metrics }} Candidate
 * @typedef {{ workload?: string, model?: string, target?: string, test_rows?: number, validation?: HeldOut, warnings?: string[],
 *   test_metrics?: Metrics, baseline_metrics?: Metrics, initial_metrics?: Metrics, test_intervals?: Record<string, number[]>,
 *   workload_metrics?: Metrics, test_loss?: number, test_accuracy?: number, perplexity?: number, test_rmse?: number, recall_at_10?: number,
 *   epsilon?: number, decision_threshold?: number, column_importance?: Importance, candidates?: Candidate[], task?: string, baseline?: string,
 *   units?: Record<string, string>, verdict?: { outcome: string, metric: string, text: string },
 *   own_metrics?: Metrics | Metrics[], personal_metrics?: Metrics, shared_metrics?: Metrics, has_personal_head?: boolean,
 *   refitted?: boolean, privacy_unit?: string, privacy_statement?: { text: string }, spending_text?: string, sent?: import('./sent.js').Sent,
 *   random_split_metrics?: Metrics,
 *   unseen_test_metrics?: Metrics, test_unit?: string, task_charts?: { detection?: import('./detection.js').DetectionCharts,
 *   mistakes?: import('./mistakes.js').Mistakes, segmentation?: import('./masks.js').MaskCharts,
 *   forecast?: import('./forecast.js').ForecastChart },
 *   test_charts?: import('./quality.js').QualityCharts, test_residuals?: import('./quality.js').Residuals }
 *   & import('./language.js').LanguageResult} Summary
 * @typedef {{ name: string, detail: { result?: Summary, target?: string, has_test_data?: boolean } }} ShownRun
 */

/** @type {Record<string, string>} */
const metricTitles = {
  accuracy: 'Accuracy', auc: 'AUC', average_precision: 'Average precision', f1: 'F1', rmse: 'RMSE', mae: 'MAE', r2: 'R²', loss: 'Loss',
  perplexity: 'Perplexity', bits_per_byte: 'Bits per byte', recall_at_10: 'Recall at 10', ndcg_at_10: 'NDCG at 10', mase: 'MASE',
  epsilon_row: 'Privacy spent (ε per row)', epsilon_group: 'Privacy spent (ε per group)', epsilon_site: 'Privacy spent (ε per site)',
  dice: 'Dice', iou: 'IoU',
  coverage: 'Coverage', map_50: 'mAP at IoU 0.5', map_50_95: 'mAP at IoU 0.5 to 0.95', false_alarm_rate: 'False-alarm rate',
};

/** @type {Record<string, string>} */
const metricMeanings = {
  accuracy: 'Accuracy is the share of rows whose class is predicted correctly.',
  auc: 'The AUC is the chance that a positive row gets a higher probability than a negative one.',
  average_precision: 'Average precision is the share of flags that are right, averaged over thresholds. It suits a rare class better than accuracy.',
  f1: 'F1 combines precision and recall, and weighs all classes equally. It suits unequal classes better than accuracy.',
  loss: 'The loss is what training minimizes, such as the mean cross-entropy of the learned tokens. Lower is better.',
  rmse: 'The RMSE is the typical error, in the units of the target. Lower is better.',
  mae: 'The MAE is the mean absolute error, in the units of the target. Lower is better.',
  ndcg_at_10: 'The NDCG is 1 if the held-out items of a user lead the ten recommendations, and 0 if none is among them.',
  bits_per_byte: 'Bits per byte is the loss for each byte of the test text, so it compares models with different tokenizers. Lower is better.',
  false_alarm_rate: 'The false-alarm rate is the share of normal rows that are flagged. It should be near the requested one; skein evaluate --target measures how many anomalies are found.',
  dice: 'Dice is twice the overlap of the predicted and the true mask, divided by their total size. It is averaged over the images or volumes, and then over the classes.',
  map_50: 'The mAP is the average precision, averaged over the classes. A box is right if its intersection over union (IoU) with an object is 0.5 or more.',
};

const mostImportances = 15;

/**
 * Creates the view.
 * @param {{ selected: ShownRun[] }} app
 */
export function resultView(app) {
  const element = htmlNode('div', 'view quality');
  const hasChanged = trackChanges();
  return {
    element,
    refresh() {
      const runs = app.selected;
      if (!hasChanged(runs.map(run => run.detail.result))) return;
      element.replaceChildren(...(runs.length > 1 ? [resultComparison(runs)] : resultCards(runs[0])));
      const only = runs.length === 1 ? runs[0].detail.result : undefined;
      if (only) element.append(...privacyCards(only), ...sentCards(only));
    },
    close() {},
  };
}

/** @param {ShownRun} run */
function resultCards({ detail }) {
  const result = detail.result ?? {}, metrics = metricsOf(result), warnings = result.warnings ?? [];
  if (Object.keys(metrics).length === 0) {
    const reason = detail.result ? 'This run has scored no held-out rows.' : 'They appear when a run has finished. Curves shows its progress.';
    return [cardNode('No test results', reason, ...warnings.map(warning => htmlNode('p', '', warning)))];
  }
  const main = mainMetric(result), { test_charts: charts, test_residuals: residuals, column_importance: importance, candidates } = result;
  const warned = htmlNode('section', 'card warnings', htmlNode('h2', '', warnings.length === 1 ? 'Warning' : 'Warnings'),
    ...warnings.map(warning => htmlNode('p', '', warning)));
  return [
    htmlNode('div', 'columns', overviewCard(detail, result, main), metricsCard(result)), ...(warnings.length > 0 ? [warned] : []),
    ...fineTuningCards(result),
    htmlNode('div', 'charts',
      ...maskClassCards(result.test_metrics ?? {}, result.baseline_metrics),
      ...(result.task_charts?.segmentation ? maskCards(result.task_charts.segmentation) : []),
      ...(result.task_charts?.mistakes ? [mistakesCard(result.task_charts.mistakes)] : []),
      ...(importance ? [importanceCard(importance)] : []), ...(candidates?.length ? [candidatesCard(candidates, main)] : []),
      ...(charts ? classifierCards(charts, result.decision_threshold ?? 0.5, metrics) : []), ...(residuals ? residualCards(residuals) : []),
      ...(result.task_charts?.forecast ? [forecastCard(result.task_charts.forecast)] : []),
      ...(result.task_charts?.detection ? detectionCards(result.task_charts.detection) : [])),
  ];
}

/**
 * Returns the metrics of a model of the user's data, or else whatever its workload measured.
 * @param {Summary} result
 * @returns {Metrics}
 */
function metricsOf(result) {
  const { test_accuracy: accuracy, perplexity, bits_per_byte, test_rmse: rmse, recall_at_10, test_loss: loss, epsilon } = result;
  const privacy = { [`epsilon_${unitOfEpsilon(result)}`]: epsilon };
  const all = result.test_metrics ?? { accuracy, perplexity, bits_per_byte, rmse, recall_at_10, ...result.workload_metrics, loss, ...privacy };
  return Object.fromEntries(Object.entries(all).flatMap(([name, value]) => (value == null ? [] : [[name, value]])));
}

/** @param {string} name */
const metricTitle = name => (Object.hasOwn(metricTitles, name) ? metricTitles[name] : name);

/**
 * Returns the name of the metric that suits the task.
 * @param {Summary} result
 */
function mainMetric(result) {
  const metrics = metricsOf(result), charts = result.test_charts;
  if (isFromScratch(result) && 'bits_per_byte' in metrics) return 'bits_per_byte';
  // Not every summary has a verdict.
  const suited = (result.test_metrics && result.verdict?.metric) ?? (charts?.labels.length === 2 ? 'auc' : '');
  return suited in metrics ? suited : Object.keys(metrics)[0];
}

/**
 * Returns the metrics of the model that a run was retrained from, unless they are its baseline already.
 * @param {Summary} result
 */
const previousMetrics = result => (result.baseline_loss == null ? result.initial_metrics : undefined);

/** @param {number[] | undefined} interval */
const intervalText = interval => (interval ? `${numberText(interval[0])} to ${numberText(interval[1])}` : '–');

/**
 * @param {ShownRun['detail']} detail
 * @param {Summary} result
 * @param {string} main
 */
function overviewCard(detail, result, main) {
  const value = metricsOf(result)[main], baseline = result.baseline_metrics?.[main], initial = previousMetrics(result)?.[main];
  const interval = result.test_intervals?.[main], target = result.target ?? detail.target, charts = result.test_charts;
  const classes = charts ? charts.labels.length + charts.omitted_classes : 0, positive = charts?.positive_label ?? charts?.curves[0]?.label;
  const own = {
    detection: 'Finds objects in images', recommend: 'Recommends items to users', forecast: `Forecasts ${target ?? 'a series'}`,
    anomaly: 'Flags unusual rows', segmentation: 'Segments images', 'language-model': languageGoal(result),
  }[result.task ?? ''];
  const goal = typeof own === 'string' ? own
    : classes === 2 && positive != null ? `Predicts whether ${target ?? 'the label'} is “${positive}”`
    : target == null ? `${result.workload ?? 'The run'} on its test data` : `Predicts ${target}${classes > 0 ? `, one of ${classes} classes` : ''}`;
  /** @type {(name: string, number: number | undefined, more?: string) => HTMLElement | string} */
  const fact = (name, number, more = '') => (number == null ? '' : htmlNode('div', '', htmlNode('dt', '', name),
    htmlNode('dd', '', numberText(number), more && htmlNode('small', '', more))));
  return htmlNode('section', 'card overview', htmlNode('h2', '', goal),
    htmlNode('dl', 'facts',
      fact(metricTitle(main), value, interval && `95 % interval: ${intervalText(interval)}`),
      fact('Baseline', baseline, result.baseline ?? `predicts the ${main === 'rmse' ? 'mean' : 'most frequent class'}`),
      fact('Previous model', initial, `on the same ${result.test_unit ?? 'rows'}`), fact('Threshold', classes === 2 ? result.decision_threshold ?? 0.5 : undefined)),
    result.verdict ? htmlNode('p', result.verdict.outcome === 'better' ? 'verdict' : 'verdict doubtful', result.verdict.text) : '',
    htmlNode('p', '', heldOutText(detail, result)), htmlNode('p', 'hint', Object.hasOwn(metricMeanings, main) ? metricMeanings[main] : ''));
}

/**
 * @param {ShownRun['detail']} detail
 * @param {Summary} result
 */
function heldOutText(detail, { task, validation, refitted, test_rows: count, test_unit: unit }) {
  if (count == null) return '';
  const rows = `${numberText(count)} ${unit ?? 'rows'}`, folds = validation?.kind === 'file' ? 0 : validation?.folds;
  const how = {
    random: 'held out at random', file: 'of separate test data',
    group: `held out by ${validation?.group_column ?? 'group'}, so that no group was also trained on`,
    time: task === 'language-model' ? 'at the end of the text' : `that are later by ${validation?.time_column ?? 'time'} than the training rows`,
  }[validation?.kind ?? (detail.has_test_data ? 'file' : '')] ?? 'that were held out';
  const refit = folds ? `, in ${folds} folds of cross-validation. The saved model was then trained on all rows`
    : refitted ? '. The saved model was trained again on all rows' : '';
  return `Measured on ${rows} ${how}${refit}.${validation?.note ? ` Note: ${validation.note}.` : ''}`;
}

/** @param {Summary} result */
function metricsCard(result) {
  const metrics = metricsOf(result), { test_intervals: intervals, baseline_metrics: baseline } = result, initial = previousMetrics(result);
  const own = Array.isArray(result.own_metrics) ? undefined : result.own_metrics;
  /** @type {[string, unknown, (name: string) => string][]} */
  const all = [
    [result.personal_metrics ? 'Personal model' : 'Model', metrics, name => numberText(metrics[name])],
    ['95 % interval', intervals, name => intervalText(intervals?.[name])],
    ['Baseline', baseline, name => numberText(baseline?.[name])], ['Previous', initial, name => numberText(initial?.[name])],
    ['Random split', result.random_split_metrics, name => numberText(result.random_split_metrics?.[name])],
    ['Without overlap', result.unseen_test_metrics, name => numberText(result.unseen_test_metrics?.[name])],
    [`Shared model${result.has_personal_head ? ' (untrained head)' : ''}`, result.personal_metrics, name => numberText(result.shared_metrics?.[name])],
    ['This site alone', own, name => numberText(own?.[name])],
  ];
  const columns = all.filter(([, source]) => source);
  // A segmenter's classes have a card of their own.
  const names = Object.keys(metrics).filter(name => !result.test_metrics || !/^(dice|iou)_/.test(name));
  return cardNode('All metrics', '', tableNode(
    ['Metric', ...columns.map(([title]) => title)], names.map(name => [metricTitle(name), ...columns.map(([, , read]) => read(name))])));
}

/** @param {Importance} importance */
function importanceCard({ measure, rows, columns }) {
  const more = columns.length - mostImportances;
  return cardNode(
    'Column importance', `How much the ${measure === 'rmse' ? 'RMSE' : 'log loss'} rises when a column is shuffled among ${numberText(rows)} held-out rows.`,
    barsNode(columns.slice(0, mostImportances).map(({ name, importance }) => [name, importance]), 2),
    more > 0 ? htmlNode('p', 'hint', `And ${numberText(more)} more: `, htmlNode('code', '', 'skein explain'), ' lists them.') : '');
}

/**
 * @param {Candidate[]} candidates
 * @param {string} main
 */
function candidatesCard(candidates, main) {
  const rows = candidates.toSorted((one, other) => other.weight - one.weight).map(candidate =>
    [candidate.model, candidate.weight > 0 ? percentText(candidate.weight) : 'dropped', numberText(candidate.validation_metrics?.[main])]);
  return cardNode(
    'Models in the blend', 'Their metrics come from the validation rows that chose the weights.', tableNode(['Model', 'Weight', metricTitle(main)], rows));
}

/** @param {ShownRun[]} runs */
function resultComparison(runs) {
  const all = runs.map(run => metricsOf(run.detail.result ?? {})), names = [...new Set(all.flatMap(Object.keys))];
  /** @type {(at: number, name: string) => string} */
  const cell = (at, name) => {
    const units = runs.map(run => run.detail.result?.units?.[name]), text = numberText(all[at][name]);
    return new Set(units).size > 1 && units[at] && name in all[at] ? `${text} (${units[at]})` : text;
  };
  return cardNode('Test metrics', 'They are comparable only if the runs held out the same rows.', tableNode(
    ['Run', ...names.map(metricTitle)], runs.map((run, at) => [run.name, ...names.map(name => cell(at, name))])));
}
