import { barsNode, cardNode, htmlNode, numberText, plotNode, svgNode } from './nodes.js';

/**
 * A language model's results. A built-in GPT has no baseline or charts. A point of the curve is a step and a validation loss.
 * @typedef {{ prompt: string, expected: string, before: string, after: string }} SampleAnswer
 * @typedef {{ validation: number[][], answers: SampleAnswer[], answer_tokens: number, is_divided: boolean, is_from_scratch?: boolean,
 *   bits_per_byte_per_loss?: number }} FineTuningCharts
 * @typedef {{ workload?: string, model?: string, steps?: number, test_loss?: number, baseline?: string, baseline_loss?: number,
 *   best_step?: number, bits_per_byte?: number, bits_per_byte_by_source?: Record<string, number>, task_charts?: { fine_tuning?: FineTuningCharts } }} LanguageResult
 */

/** @param {LanguageResult} result */
export const isFromScratch = result => result.task_charts?.fine_tuning?.is_from_scratch === true;

/**
 * Returns the heading of a language model's results.
 * @param {LanguageResult} result
 */
export function languageGoal(result) {
  const { workload, model } = result;
  if (isFromScratch(result)) return 'A language model, trained from scratch';
  if (workload !== 'pretrained' || model == null) return 'Predicts the next token of a text';
  const folders = model.split(/[\\/]/).filter(Boolean);
  // The model of every run is in a folder of that name.
  return `Fine-tuned from ${folders.slice(folders.at(-1) === 'model' ? -2 : -1).join('/')}`;
}

/**
 * Returns the cards of a language model: its score by folder, its validation curve and some generated texts. None for another run.
 * @param {LanguageResult} result
 */
export function fineTuningCards(result) {
  const charts = result.task_charts?.fine_tuning;
  if (!charts) return [];
  const sources = result.bits_per_byte_by_source;
  const scores = htmlNode('div', '', sources ? sourcesCard(sources) : '', validationCurveCard(charts, result));
  return [htmlNode('div', 'fine-tuning', scores, sampleAnswersCard(charts))];
}

/** @param {Record<string, number>} sources */
function sourcesCard(sources) {
  const hint = 'Compare each folder across runs, since languages need different numbers of bytes for the same content.';
  return cardNode('Bits per byte by folder', hint, barsNode(Object.entries(sources), 3));
}

/**
 * @param {FineTuningCharts} charts
 * @param {LanguageResult} result
 */
function validationCurveCard(charts, { best_step: best, steps, baseline }) {
  const scale = charts.is_from_scratch ? charts.bits_per_byte_per_loss : undefined, unit = scale ? 'Bits per byte' : 'Loss';
  const points = charts.validation.map(([step, loss]) => [step, loss * (scale ?? 1)]);
  if (points.length === 0) return cardNode('Validation loss', 'This run did not validate, so its last step was saved.');
  const losses = points.map(([, loss]) => loss), low = Math.min(...losses), high = Math.max(...losses), margin = (high - low) / 20;
  const last = points[points.length - 1][0], start = points.find(([step]) => step === 0)?.[1];
  const { plot, x, y, place } = plotNode(
    'Validation loss by step', { title: 'Step', low: 0, high: last }, { title: unit, low: low - margin, high: high + margin });
  if (start != null) plot.append(svgNode('polyline', { points: place([[0, start], [last, start]]), class: 'ideal' }));
  plot.append(svgNode('polyline', { points: place(points), stroke: 'var(--line-0)' }), ...points.map(([step, loss]) => {
    const dot = svgNode('circle', { cx: x(step), cy: y(loss), r: step === best ? 5 : 2, fill: `var(--line-${step === best ? 1 : 0})` });
    dot.append(svgNode('title', {}, `Step ${step}: ${numberText(loss, 4)}`));
    return dot;
  }));
  const saved = best == null ? 'The last step was saved.' : `The large dot is the saved model: step ${best} of ${steps}.`;
  const dashed = start == null ? '' : ` The dashed line is ${baseline}.`;
  const measured = charts.is_from_scratch
    ? 'Measured on a small held-out sample, so its level may differ from the test score.'
    : 'Measured on examples that are neither trained on nor tested.';
  return cardNode('Validation loss', `${measured}${dashed} ${saved}`, plot);
}

/** @param {FineTuningCharts} charts */
function sampleAnswersCard({ answers, answer_tokens: tokens, is_divided: isDivided, is_from_scratch: isNew }) {
  const title = isNew ? 'Sample texts' : 'Answers before and after';
  if (answers.length === 0) {
    const reason = isDivided ? 'A model that is divided among the workers generates none during its run.' : 'This run has generated none.';
    return cardNode(title, '', htmlNode('p', 'hint', `${reason} Try `, htmlNode('code', '', 'skein generate'), '.'));
  }
  /** @type {(name: string, text: string) => HTMLElement[]} */
  const entry = (name, text) => [htmlNode('dt', '', name), htmlNode('dd', text.trim() ? '' : 'hint', text.trim() || 'no text')];
  if (isNew) {
    return cardNode(title, `Test passages, continued by sampling up to ${tokens} tokens.`,
      ...answers.map(({ prompt, expected, after }) => htmlNode('dl', 'sample-answer',
        ...entry('Start', prompt), ...entry('Original', expected), ...entry('Model', after))));
  }
  return cardNode(title, `The first test examples, answered greedily. Up to ${tokens} tokens are shown.`,
    ...answers.map(({ prompt, expected, before, after }) => htmlNode('dl', 'sample-answer',
      ...entry('Prompt', prompt), ...entry('Expected', expected), ...entry('Before', before), ...entry('After', after))));
}
