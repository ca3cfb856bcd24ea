import { cardNode, htmlNode, numberText, plotNode, svgNode } from './nodes.js';

/**
 * A language model's results. Only a fine-tune has a baseline and charts; a point of its curve is a step and a validation loss.
 * @typedef {{ prompt: string, expected: string, before: string, after: string }} SampleAnswer
 * @typedef {{ validation: number[][], answers: SampleAnswer[], answer_tokens: number, is_divided: boolean }} FineTuningCharts
 * @typedef {{ workload?: string, model?: string, steps?: number, test_loss?: number, baseline?: string, baseline_loss?: number,
 *   improved?: boolean, best_step?: number, unseen_test_metrics?: Record<string, number>,
 *   task_charts?: { fine_tuning?: FineTuningCharts } }} LanguageResult
 */

/**
 * Returns the heading of a language model's results.
 * @param {LanguageResult} result
 */
export function languageGoal({ workload, model }) {
  if (workload !== 'pretrained' || model == null) return 'Predicts the next token of a text';
  const folders = model.split(/[\\/]/).filter(Boolean);
  // The model of every run is in a folder of that name.
  return `Fine-tuned from ${folders.slice(folders.at(-1) === 'model' ? -2 : -1).join('/')}`;
}

/**
 * Returns the lines that say whether a fine-tune has improved; none for another run.
 * @param {LanguageResult} result
 */
export function fineTuningVerdict(result) {
  if (result.baseline_loss == null) return [];
  return [
    htmlNode('p', result.improved ? 'verdict' : 'verdict doubtful', verdictText(result)),
    htmlNode('p', 'hint', 'The loss is the mean cross-entropy of the learned tokens. Lower is better.'),
  ];
}

/** @param {LanguageResult} result */
function verdictText({ improved, baseline, baseline_loss: before, test_loss: after, best_step: best, unseen_test_metrics: unseen }) {
  if (best === 0) return `Training did not improve on ${baseline}, whose weights were saved.`;
  if (improved == null) return `All test examples were trained on, so they cannot show whether the model is better than ${baseline}.`;
  const verdict = `The model is ${improved ? 'better' : 'not better'} than ${baseline}`;
  return unseen
    ? `${verdict} on the test examples that were not trained on, where its loss is ${numberText(unseen.loss, 4)}.`
    : `${verdict}: its loss is ${numberText(after, 4)}, against ${numberText(before, 4)}.`;
}

/**
 * Returns the cards of a fine-tune: its validation curve, and some answers before and after. None for another run.
 * @param {LanguageResult} result
 */
export function fineTuningCards(result) {
  const charts = result.task_charts?.fine_tuning;
  if (!charts) return [];
  return [htmlNode('div', 'fine-tuning', validationCurveCard(charts.validation, result), sampleAnswersCard(charts))];
}

/**
 * @param {number[][]} points
 * @param {LanguageResult} result
 */
function validationCurveCard(points, { best_step: best, steps, baseline }) {
  if (points.length === 0) return cardNode('Validation loss', 'This run did not validate, so its last step was saved.');
  const losses = points.map(([, loss]) => loss), low = Math.min(...losses), high = Math.max(...losses), margin = (high - low) / 20;
  const last = points[points.length - 1][0], start = points.find(([step]) => step === 0)?.[1];
  const { plot, x, y, place } = plotNode(
    'Validation loss by step', { title: 'Step', low: 0, high: last }, { title: 'Loss', low: low - margin, high: high + margin });
  if (start != null) plot.append(svgNode('polyline', { points: place([[0, start], [last, start]]), class: 'ideal' }));
  plot.append(svgNode('polyline', { points: place(points), stroke: 'var(--line-0)' }), ...points.map(([step, loss]) => {
    const dot = svgNode('circle', { cx: x(step), cy: y(loss), r: step === best ? 5 : 2, fill: `var(--line-${step === best ? 1 : 0})` });
    dot.append(svgNode('title', {}, `Step ${step}: ${numberText(loss, 4)}`));
    return dot;
  }));
  const saved = best == null ? 'The last step was saved.' : `The large dot is the saved model: step ${best} of ${steps}.`;
  const dashed = start == null ? '' : ` The dashed line is ${baseline}.`;
  return cardNode('Validation loss', `Measured on examples that are neither trained on nor tested.${dashed} ${saved}`, plot);
}

/** @param {FineTuningCharts} charts */
function sampleAnswersCard({ answers, answer_tokens: tokens, is_divided: isDivided }) {
  const title = 'Answers before and after';
  if (answers.length === 0) {
    const reason = isDivided ? 'A model that is divided among the workers generates none during its run.' : 'This run has generated none.';
    return cardNode(title, '', htmlNode('p', 'hint', `${reason} Try `, htmlNode('code', '', 'skein generate'), '.'));
  }
  /** @type {(name: string, text: string) => HTMLElement[]} */
  const entry = (name, text) => [htmlNode('dt', '', name), htmlNode('dd', text.trim() ? '' : 'hint', text.trim() || 'no text')];
  return cardNode(title, `The first test examples, answered greedily. Up to ${tokens} tokens are shown.`,
    ...answers.map(({ prompt, expected, before, after }) => htmlNode('dl', 'sample-answer',
      ...entry('Prompt', prompt), ...entry('Expected', expected), ...entry('Before', before), ...entry('After', after))));
}
