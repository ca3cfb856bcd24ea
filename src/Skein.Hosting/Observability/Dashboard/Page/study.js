import { htmlNode, scrollNode, svgNode, trackChanges } from './nodes.js';

/**
 * A hyperparameter study, as a sortable table and parallel coordinates.
 * @typedef {number | string | boolean} ParameterValue
 * @typedef {{ number: number, parameters: Record<string, ParameterValue>, state: string, value?: number, values: number[], steps: number,
 *   unit?: string, failure?: string }} Trial
 * @typedef {{ metric: string, direction: string, sampler: string, scheduler: string, log_scales: string[] }} StudySettings
 * @typedef {{ settings: StudySettings, is_running: boolean, trials: Trial[], defaults: Partial<Trial>,
 *   runs: Record<string, string | null> }} Study
 * @typedef {{ title: string, read: (trial: Trial) => ParameterValue | undefined, isLog?: boolean }} StudyColumn
 */

// The drawing's view box, and the room for labels around its axes.
const axesWidth = 1100, axesHeight = 340, axesMargin = 90, axesTop = 36, axesBottom = 14;

const mostTicks = 8, longestLabel = 22;

/**
 * Creates the view.
 * @param {() => Promise<Study>} load Fetches the study.
 * @param {(run: string) => void} openRun Shows a trial's run.
 */
export function studyView(load, openRun) {
  const element = htmlNode('div', 'view');
  /** @type {Study} */
  let study;
  // A column's index; null ranks the trials, best first.
  /** @type {number | null} */
  let sortedBy = null;
  let isDescending = false;
  const hasChanged = trackChanges();

  function draw() {
    const ranked = rankTrials(study), best = ranked.find(trial => trial.state === 'completed');
    const parameters = Object.keys(ranked[0]?.parameters ?? {}).map(name => (
      { title: name, read: (/** @type {Trial} */ trial) => trial.parameters[name], isLog: study.settings.log_scales.includes(name) }));
    /** @type {StudyColumn} */
    const metric = { title: study.settings.metric, read: trial => trial.value };
    /** @type {StudyColumn[]} */
    const columns = [
      { title: 'Trial', read: trial => trial.number },
      { title: 'State', read: trial => (trial.state === 'running' && !study.is_running ? 'interrupted' : trial.state) },
      metric, { title: 'Steps', read: trial => trial.steps }, ...parameters,
    ];
    const column = sortedBy === null ? null : columns[sortedBy];
    const rows = column ? ranked.toSorted((one, other) => compareValues(column.read(one), column.read(other), isDescending)) : ranked;
    const hadFocus = [...element.querySelectorAll('th button')].findIndex(button => button === document.activeElement);
    element.replaceChildren(studyFacts(study, best), trialsCard(rows, columns, best), coordinatesCard(ranked, [...parameters, metric], best));
    /** @type {HTMLElement | undefined} */ (element.querySelectorAll('th button')[hadFocus])?.focus();
  }

  /**
   * @param {Trial[]} trials
   * @param {StudyColumn[]} columns
   * @param {Trial | undefined} best
   */
  function trialsCard(trials, columns, best) {
    const heads = columns.map((column, at) => {
      const button = htmlNode('button', '', column.title), head = htmlNode('th', '', button);
      if (at === sortedBy) head.setAttribute('aria-sort', isDescending ? 'descending' : 'ascending');
      button.onclick = () => {
        [sortedBy, isDescending] = [at, at === sortedBy && !isDescending];
        draw();
      };
      return head;
    });
    const hasFailures = trials.some(trial => trial.failure);
    const rows = trials.map(trial => {
      const cells = columns.map((column, at) => htmlNode('td', at === 1 ? trial.state : '', valueText(column.read(trial))));
      const run = study.runs[trial.number];
      if (run) {
        const link = htmlNode('button', '', String(trial.number));
        link.onclick = () => openRun(run);
        cells[0].replaceChildren(link);
      }
      const row = htmlNode('tr', trial === best ? 'best' : '', ...cells, hasFailures ? htmlNode('td', 'failure', trial.failure ?? '') : '');
      row.dataset.trial = String(trial.number);
      return row;
    });
    const head = htmlNode('thead', '', htmlNode('tr', '', ...heads, hasFailures ? htmlNode('th', '', 'Failure') : ''));
    const scroll = scrollNode(htmlNode('table', 'trials', head, htmlNode('tbody', '', ...rows)));
    return htmlNode('section', 'card', htmlNode('h2', '', 'Trials'), scroll);
  }

  // Pointing at a row or a line highlights both.
  element.onpointerover = event => {
    const number = event.target instanceof Element ? event.target.closest('[data-trial]')?.getAttribute('data-trial') : null;
    for (const part of element.querySelectorAll('[data-trial]')) part.classList.toggle('marked', part.getAttribute('data-trial') === number);
  };

  return {
    element,
    async refresh() {
      study = await load();
      if (hasChanged(study)) draw();
    },
    close: () => element.remove(),
  };
}

/**
 * Sorts as the tuner does: completed trials first, then by rung, then by value.
 * @param {Study} study
 */
export function rankTrials({ trials, settings }) {
  /** @param {Trial} trial */
  const rung = trial => (trial.value == null ? -1 : trial.state === 'completed' ? Number.MAX_SAFE_INTEGER : trial.values.length);
  return trials.toSorted((one, other) => rung(other) - rung(one) || compareValues(one.value, other.value, settings.direction === 'maximize'));
}

/**
 * Missing values come last in either direction.
 * @param {ParameterValue | undefined} one
 * @param {ParameterValue | undefined} other
 * @param {boolean} isDescending
 */
function compareValues(one, other, isDescending) {
  if (one == null || other == null) return Number(one == null) - Number(other == null);
  const order = typeof one === 'number' && typeof other === 'number' ? one - other : String(one).localeCompare(String(other));
  return isDescending ? -order : order;
}

/**
 * @param {ParameterValue | undefined} value
 * @param {number} [digits]
 */
function valueText(value, digits = 5) {
  if (value == null) return '–';
  return typeof value === 'number' && !Number.isInteger(value) ? String(Number(value.toPrecision(digits))) : String(value);
}

/**
 * @param {Study} study
 * @param {Trial | undefined} best
 */
function studyFacts({ settings, trials, defaults }, best) {
  /** @param {string[]} states */
  const count = (...states) => trials.filter(trial => states.includes(trial.state)).length;
  /** @type {[string, ParameterValue | undefined][]} */
  const facts = [
    [`Best ${settings.metric}${best?.unit ? ` (${best.unit})` : ''}`, best?.value],
    ['Best trial', best?.number], ['Trials', trials.length], ['Completed', count('completed')],
    ['Diverged or failed', count('diverged', 'failed')], ['Sampler', settings.sampler], ['Scheduler', settings.scheduler],
  ];
  if (best && defaults.value != null) {
    const isBeaten = compareValues(best.value, defaults.value, settings.direction === 'maximize') < 0;
    facts.splice(1, 0, [`Default options, ${isBeaten ? 'beaten' : 'not beaten'}`, defaults.value]);
  }
  return htmlNode('dl', 'facts', ...facts.map(([name, value]) =>
    htmlNode('div', '', htmlNode('dt', '', name), htmlNode('dd', '', valueText(value)))));
}

/**
 * Returns the ticks of an axis, and a function from a value to its height between 0 and 1.
 * @param {ParameterValue[]} values
 * @param {boolean} [isLog]
 */
function studyScale(values, isLog) {
  const distinct = [...new Set(values)].sort((one, other) => compareValues(one, other, false));
  if (distinct.length < 2 || distinct.some(value => typeof value !== 'number')) {
    const every = Math.ceil(distinct.length / (2 * mostTicks));
    return {
      ticks: distinct.filter((_, at) => at % every === 0),
      place: (/** @type {ParameterValue} */ value) => (distinct.length < 2 ? 0.5 : distinct.indexOf(value) / (distinct.length - 1)),
    };
  }
  const [forward, back] = isLog ? [Math.log, Math.exp] : [Number, Number];
  const low = forward(Number(distinct[0])), high = forward(Number(distinct.at(-1)));
  const isWhole = distinct.every(Number.isInteger);
  const spread = [0, 0.25, 0.5, 0.75, 1].map(share => back(low + share * (high - low))).map(tick => (isWhole ? Math.round(tick) : tick));
  return {
    ticks: isWhole && distinct.length <= 4 ? distinct : spread,
    place: (/** @type {ParameterValue} */ value) => (forward(Number(value)) - low) / (high - low),
  };
}

/**
 * @param {Trial[]} ranked Best first.
 * @param {StudyColumn[]} axes
 * @param {Trial | undefined} best
 */
function coordinatesCard(ranked, axes, best) {
  const plot = svgNode('svg', { viewBox: `0 0 ${axesWidth} ${axesHeight}`, role: 'img', 'aria-label': 'Parallel coordinates' });
  const scales = axes.map(axis => studyScale(ranked.map(axis.read).filter(value => value != null), axis.isLog));
  /** @param {number} at */
  const x = at => axesMargin + (at * (axesWidth - 2 * axesMargin)) / Math.max(1, axes.length - 1);
  /** @type {(at: number, value: ParameterValue) => number} */
  const y = (at, value) => axesTop + (1 - scales[at].place(value)) * (axesHeight - axesTop - axesBottom);
  /** @param {string} text */
  const label = text => (text.length > longestLabel ? `${text.slice(0, longestLabel - 1)}…` : text);

  // The best are drawn last, on top.
  for (const [rank, trial] of [...ranked.entries()].reverse()) {
    const points = axes.flatMap((axis, at) => {
      const value = axis.read(trial);
      return value == null ? [] : [`${x(at)},${y(at, value)}`];
    });
    const strength = Math.round(100 * (1 - rank / ranked.length) ** 2);
    const line = svgNode('polyline', {
      points: points.join(' '), class: trial === best ? 'best' : '', 'data-trial': trial.number,
      stroke: trial.failure ? 'var(--bad)' : `color-mix(in srgb, var(--accent) ${strength}%, var(--faint))`,
      'stroke-dasharray': trial.state === 'completed' ? 'none' : '5 3',
    });
    line.append(svgNode('title', {}, `Trial ${trial.number}: ${trial.failure ?? valueText(trial.value)}`));
    plot.append(line);
  }
  axes.forEach((axis, at) => plot.append(
    svgNode('path', { d: `M${x(at)} ${axesTop}V${axesHeight - axesBottom}`, stroke: 'var(--quiet)' }),
    svgNode('text', { x: x(at), y: 16, class: 'axis' }, label(axis.title)),
    ...scales[at].ticks.map(tick => svgNode('text', { x: x(at) + 6, y: y(at, tick) + 4 }, label(valueText(tick, 3))))));
  return htmlNode('section', 'card coordinates', htmlNode('h2', '', 'Parallel coordinates'),
    htmlNode('p', 'hint', 'One line per trial; the stronger its color, the better. Dashed trials did not complete, and red ones failed.'), plot);
}
