import { ask, isReport } from './api.js';
import { Chart } from './chart.js';
import { make, oneAtATime } from './dom.js';
import { marksOf } from './events.js';
import { dull, format, inOrder, titleOf, unitOf } from './format.js';
import { unitOfEpsilon } from './sent.js';

// The wide chart could show more, and all others would have to load as many.
const mostPoints = 400;

// More of them are made when somebody comes to the last one.
const fewCharts = 20;

// In milliseconds, after which the browser may show what is drawn.
const longestTask = 10;

/** The numbers of one run, or of several on top of each other. Only what is on the screen is asked for. */
export function curvesView(app) {
  const charts = new Map(), onScreen = new Set();
  let shown = [], mostCharts = fewCharts;
  const place = make('div.charts'), reading = make('span.hint'), hint = make('p.hint');
  const find = make('input', {
    type: 'search', placeholder: 'Search curves', 'aria-label': 'Search curves', value: app.state.find,
    oninput: () => app.set({ find: find.value }),
  });
  const smoothing = make('input', {
    type: 'range', min: 0, max: 0.98, step: 0.02, value: app.state.smoothing, oninput: () => app.set({ smoothing: Number(smoothing.value) }),
  });
  const choice = (name, values) => make('span.choice', { role: 'group', 'aria-label': name }, values.map(([label, isChosen, change]) =>
    make('button', { 'aria-pressed': String(isChosen()), onclick: () => app.set(change), 'data-choice': label }, label)));
  const choices = [
    ['Steps', () => app.state.axis === 'steps', { axis: 'steps' }], ['Time', () => app.state.axis === 'time', { axis: 'time' }],
    ['Linear', () => !app.state.log, { log: false }], ['Log', () => app.state.log, { log: true }],
  ];
  const whole = make('button.quiet', { onclick: () => app.zoom() }, 'Reset zoom');
  const element = make('div.view',
    make('div.tools', find, make('label', 'Smoothing', smoothing), choice('Horizontal axis', choices.slice(0, 2)),
      choice('Vertical axis', choices.slice(2)), whole, reading), place, hint);

  const observer = new IntersectionObserver(entries => {
    for (const { target, isIntersecting } of entries) {
      if (isIntersecting) onScreen.add(target.dataset.name);
      else onScreen.delete(target.dataset.name);
      if (!isIntersecting || target !== place.lastElementChild || shown.length <= mostCharts) continue;
      mostCharts += fewCharts;
      arrange();
    }
    draw();
  }, { rootMargin: '150px' });

  const draw = oneAtATime(async () => {
    // Nobody has to wait for the first curve until it is known which others are on the screen.
    const isFirst = onScreen.size === 0;
    const names = isFirst ? shown.slice(0, 1) : [...onScreen].filter(name => charts.has(name));
    if (names.length === 0) return;
    const { from, to, log, axis, smoothing: keep } = app.state;
    const width = charts.get(names[0]).place.clientWidth;
    const points = Math.max(100, Math.min(mostPoints, Math.round(width / 1.6)));
    const answers = await Promise.all(app.selected.map(run =>
      ask('curves', { run: run.name, name: names, from, to, points, hurry: isFirst || null })));
    const isTime = axis === 'time' && answers.every(answer => answer.points?.seconds);
    app.scale = answers[0]?.points;
    const marks = marksOf(app.selected[0]?.detail).map(mark => ({ ...mark, x: isTime ? timeOf(answers[0].points, mark.x) : mark.x }));
    let since = performance.now();
    for (const name of names) {
      // Whoever waits for the first curve need not wait for all.
      if (performance.now() - since > longestTask) {
        await new Promise(done => setTimeout(done));
        since = performance.now();
      }
      const all = app.selected.flatMap((run, at) => {
        const points = answers[at].points, curve = points?.curves[name];
        const unit = run.detail.units[name];
        return curve ? [{ label: run.name, unit, color: run.color, x: isTime ? points.seconds : points.steps, ...curve }] : [];
      });
      const lines = all.filter(line => line.unit === all[0].unit);
      charts.get(name)?.element.querySelector('.unit').replaceChildren(describeUnits(all));
      if (name === 'epsilon') charts.get(name)?.element.querySelector('h2').replaceChildren(epsilonTitle(app.selected));
      charts.get(name)?.draw(lines, { smoothing: keep, isRate: name === 'samples_per_second', isLogarithmic: log, isTime, marks });
    }
    const read = Math.min(1, ...answers.map(answer => answer.read));
    reading.textContent = read < 1 ? `Reading: ${Math.floor(read * 100)} %` : '';
    if (read < 1) setTimeout(refresh);
  });

  function arrange() {
    for (const [name, chart] of charts) {
      if (shown.includes(name)) continue;
      chart.close();
      charts.delete(name);
      onScreen.delete(name);
    }
    place.replaceChildren(...shown.slice(0, mostCharts).map(chartOf));
  }

  function chartOf(name) {
    if (!charts.has(name)) {
      const chart = new Chart({
        unit: unitOf(name), height: name === 'loss' ? 260 : 180,
        zoom: (from, to) => app.zoom(from, to, app.state.axis === 'time' && app.scale?.seconds ? app.scale : null),
      });
      chart.element = make(`article.card.curve.${name === 'loss' ? 'wide' : 'usual'}`, { 'data-name': name },
        make('header', make('h2', { title: name }, titleOf(name)), chart.legend), make('p.hint.unit'), chart.place);
      charts.set(name, chart);
      observer.observe(chart.element);
    }
    return charts.get(name).element;
  }

  async function list() {
    const answers = await Promise.all(app.selected.map(run => ask('names', { run: run.name, find: isReport ? '' : app.state.find })));
    const text = app.state.find.toLowerCase();
    const names = inOrder([...new Set(answers.flatMap(answer => answer.names))]
      .filter(name => (text ? !isReport || name.replaceAll('_', ' ').includes(text) : !dull.includes(name))));
    const isNew = names.join() !== shown.join();
    shown = names;
    if (isNew) arrange();
    const left = Math.max(0, ...answers.map(answer => answer.length - answer.names.length));
    hint.textContent = names.length === 0 ? (text ? 'No matching curves.' : 'There are no steps yet.')
      : left > 0 ? `And ${format(left)} more: search for them by name.` : '';
  }

  const refresh = oneAtATime(async () => {
    for (const [label, isChosen] of choices) element.querySelector(`[data-choice=${label}]`).setAttribute('aria-pressed', isChosen());
    whole.hidden = isReport || app.state.from == null;
    // What is there already need not wait for the names of what is not.
    if (shown.length > 0) await Promise.all([list(), draw()]);
    else await list().then(draw);
  });
  return {
    element, refresh, find,
    close() {
      observer.disconnect();
      for (const chart of charts.values()) chart.close();
    },
  };
}

/**
 * Names the unit of a chart, which is that of its first line, and the lines that it leaves out for having another.
 * @param {{ label: string, unit?: string | null }[]} lines
 */
function describeUnits(lines) {
  const unit = lines[0]?.unit;
  const others = lines.filter(line => line.unit !== unit).map(line => `${line.label} (${line.unit ?? 'unknown unit'})`);
  return [unit && `Unit: ${unit}.`, others.length > 0 && `Not comparable, and not drawn: ${others.join(', ')}.`].filter(Boolean).join(' ');
}

/** When a step was done, between two that are known. */
function timeOf(points, step) {
  const after = points.steps.findIndex(one => one >= step);
  if (after <= 0) return after === 0 ? points.seconds[0] : points.seconds.at(-1);
  const part = (step - points.steps[after - 1]) / (points.steps[after] - points.steps[after - 1]);
  return points.seconds[after - 1] + part * (points.seconds[after] - points.seconds[after - 1]);
}

/**
 * Names the data that each run's ε protects, which a run states when it has finished.
 * @param {{ detail: { result?: { epsilon?: number } } }[]} runs
 */
function epsilonTitle(runs) {
  const units = new Set(runs.flatMap(({ detail: { result } }) => (result?.epsilon == null ? [] : [unitOfEpsilon(result)])));
  return units.size === 0 ? titleOf('epsilon') : `Privacy spent (ε per ${[...units].join(' or ')})`;
}
