import { ask, followChanges, forgetEarly, isReport } from './api.js';
import { curvesView } from './curves.js';
import { lineColor, make, oneAtATime } from './dom.js';
import { eventsView } from './events.js';
import { ago, duration, format, unitOf } from './format.js';
import { logsView } from './logs.js';
import { patchChildren } from './nodes.js';
import { ranksView } from './ranks.js';
import { resultView } from './result.js';
import { settingsView } from './settings.js';
import { rankTrials, studyView } from './study.js';

const views = [
  ['result', 'Result', resultView], ['curves', 'Curves', curvesView], ['ranks', 'Ranks', ranksView], ['events', 'Events', eventsView],
  ['logs', 'Logs', logsView], ['settings', 'Settings', settingsView],
];
const keys = [
  ['/', 'Search runs'], ['f', 'Search the current view'], ['j  k', 'Next and previous run'], ['x', 'Compare with the run below'],
  ['1 – 6', 'Switch view'], ['r', 'Reset zoom'], ['t', 'Toggle theme'], ['?', 'Show shortcuts'],
];
const mostCompared = 8;

// In milliseconds. A run that hangs or was killed writes nothing, so that no change tells of it.
const betweenChecks = 2000;

const app = {
  runs: [], selected: [], view: null, scale: null,
  state: { view: null, runs: [], from: null, to: null, axis: 'steps', log: false, smoothing: 0.6, find: '', measure: 'communication_seconds' },

  /** Changes what is shown, and keeps it in the address. */
  set(changes, isFromHistory = false) {
    const before = app.state;
    app.state = { ...before, ...changes };
    const isOtherPage = app.state.view !== before.view || app.state.runs.join() !== before.runs.join();
    storeAddress(isOtherPage && !isFromHistory);
    // The diagnosis of a large run takes seconds, during which the previous run's must not stand under its name.
    if (app.state.runs[0] !== before.runs[0]) {
      shownFindings = '';
      banner.replaceChildren();
    }
    if (isOtherPage) open();
    else app.view?.refresh();
  },

  /** Shows some steps; without any, all. Where they are times, the scale says which steps were done then. */
  zoom(from, to, scale) {
    const stepOf = time => scale.steps[Math.max(0, scale.seconds.findIndex(one => one >= time))];
    const [first, last] = scale ? [from, to].map(stepOf) : [from, to];
    app.set(from == null ? { from: null, to: null } : { from: Math.max(0, Math.floor(first)), to: Math.ceil(last) });
  },
};

/** @param {boolean} isNewEntry Whether the browser's Back button returns to the previous address. */
function storeAddress(isNewEntry) {
  if (isReport) return;
  const address = new URLSearchParams(app.state.runs.map(run => ['run', run]));
  for (const name of ['view', 'from', 'to', 'measure', 'axis', 'log', 'smoothing']) {
    if (app.state[name] != null) address.set(name, app.state[name]);
  }
  history[isNewEntry ? 'pushState' : 'replaceState'](null, '', `${location.pathname}#${address}`);
}

function readAddress() {
  const address = new URLSearchParams(location.hash.slice(1));
  const number = name => (address.has(name) ? Number(address.get(name)) : null);
  const smoothing = number('smoothing') ?? NaN;
  return {
    runs: address.getAll('run'), view: views.some(([name]) => name === address.get('view')) ? address.get('view') : null,
    from: number('from'), to: number('to'), measure: address.get('measure') ?? app.state.measure,
    axis: address.get('axis') === 'time' ? 'time' : 'steps', log: address.get('log') === 'true',
    smoothing: smoothing >= 0 && smoothing < 1 ? smoothing : app.state.smoothing,
  };
}

const ending = make('p.ending', { hidden: true });
const list = make('ul'), title = make('h1'), facts = make('dl.facts'), banner = make('div.banner', { role: 'status' }), content = make('div');
const progress = make('progress', { max: 1, 'aria-label': 'Progress' });
const search = make('input', { type: 'search', placeholder: 'Search runs', 'aria-label': 'Search runs', oninput: () => listRuns() });
const connection = make('span.connection', { role: 'status' });
const tabs = make('nav', { 'aria-label': 'Views' }, views.map(([name, label]) =>
  make('button', { 'data-view': name, onclick: () => app.set({ view: name }) }, label)));
const help = make('dialog', { 'aria-label': 'Shortcuts' }, make('h2', 'Shortcuts'),
  make('dl', keys.flatMap(([key, meaning]) => [make('dt', make('kbd', key)), make('dd', meaning)])),
  make('form', { method: 'dialog' }, make('button', 'Close')));
const drawer = make('button.drawer', { 'aria-expanded': 'false', onclick: () => showRuns(!document.body.classList.contains('open')) }, 'Runs');

function showRuns(isOpen) {
  document.body.classList.toggle('open', isOpen);
  drawer.setAttribute('aria-expanded', isOpen);
}

function switchTheme() {
  const isDark = getComputedStyle(document.documentElement).colorScheme === 'dark'
    || (!document.documentElement.dataset.theme && matchMedia('(prefers-color-scheme: dark)').matches);
  document.documentElement.dataset.theme = isDark ? 'light' : 'dark';
  if (!isReport) localStorage.setItem('theme', document.documentElement.dataset.theme);
  app.view?.refresh();
}

/** Puts each study's trials below it, best first, with their values of its metric. */
function withTrials(runs) {
  const byName = new Map(runs.map(run => [run.name, run]));
  const trialsOf = ({ study }) => (study ? rankTrials(study) : []).filter(trial => byName.has(study.runs[trial.number]))
    .map(trial => ({ ...byName.get(study.runs[trial.number]), trial, metric: study.settings.metric }));
  const trials = new Set(runs.flatMap(trialsOf).map(run => run.name));
  return runs.filter(run => !trials.has(run.name)).flatMap(run => [run, ...trialsOf(run)]);
}

function listRuns() {
  const words = search.value.toLowerCase().split(' ');
  const textOf = run => [run.name, run.workload, run.model, run.strategy, run.phase].join(' ').toLowerCase();
  const found = withTrials(app.runs).filter(run => words.every(word => textOf(run).includes(word)));
  patchChildren(list, found.map(run => {
    const at = app.state.runs.indexOf(run.name);
    const measured = run.trial ? { name: run.metric, unit: run.trial.unit, value: run.trial.value } : run.score;
    const score = measured ? `${measured.name} ${format(measured.value, unitOf(measured.name))}` : '';
    return make('li', { '--own': at < 0 ? null : `var(${lineColor(at)})`, class: `${at < 0 ? '' : 'chosen'} ${run.trial ? 'trial' : ''}` },
      make('button.run', { onclick: () => choose(run.name), 'aria-current': at === 0 ? 'true' : null },
        make('strong', run.trial ? `Trial ${run.trial.number}` : run.name),
        make('span', make(`i.phase.${run.phase}`, { title: run.phase }),
          run.trial?.state ?? ([run.strategy, run.workers].filter(Boolean).join(' × ') || run.phase), make('b', score)),
        make('small', run.phase === 'running' ? `${run.step_name ?? 'step'} ${format(run.step)}` : ago(run.changed),
          measured?.unit && make('em', { title: measured.unit }, measured.unit))),
      make('button.compare', {
        'aria-pressed': String(at >= 0), 'aria-label': `Compare ${run.name}`, title: 'Compare', onclick: () => compare(run.name),
      }, make('i.dot')));
  }));
  if (found.length === 0) list.replaceChildren(make('li.hint', app.runs.length === 0 ? 'No runs yet.' : 'No matching runs.'));
}

function choose(name) {
  showRuns(false);
  app.set({ runs: [name], from: null, to: null });
}

function compare(name) {
  if (app.runs.some(run => run.is_study && [name, ...app.state.runs].includes(run.name))) return choose(name);
  const others = app.state.runs.filter(run => run !== name);
  if (others.length === app.state.runs.length) app.set({ runs: [...others, name].slice(-mostCompared) });
  else if (others.length > 0) app.set({ runs: others });
}

function describe() {
  const run = app.runs.find(one => one.name === app.state.runs[0]);
  if (!run) return;
  document.title = `${run.name} – Skein`;
  patchChildren(title, [new Text(run.name), make(`span.phase.${run.phase}`, run.phase)]);
  patchChildren(ending, [new Text(run.message ?? '')]);
  ending.hidden = !run.message;
  const members = run.is_federated ? 'Clients' : 'Ranks';
  patchChildren(tabs.querySelector('[data-view=ranks]'), [new Text(members)]);
  const fact = (name, value, more) => value !== '–' && make('div', make('dt', name), make('dd', value, more && make('small', more)));
  const speed = run.tokens_per_second ?? run.samples_per_second;
  const stepName = run.step_name ?? 'step';
  const total = run.steps > 0 && run.steps >= run.step && ` of ${run.stops_early ? 'at most ' : ''}${format(run.steps)}`;
  patchChildren(facts, [
    fact(stepName[0].toUpperCase() + stepName.slice(1), format(run.step), total),
    fact(['finished', 'paused'].includes(run.phase) ? 'Test loss' : 'Loss', format(run.loss)), fact('Accuracy', format(run.accuracy, 'share')),
    fact(run.tokens_per_second == null ? 'Samples/s' : 'Tokens/s', format(speed && Math.round(speed))), fact('Elapsed', duration(run.elapsed_seconds)),
    fact('Remaining', duration(run.remaining_seconds), run.stops_early && ' at most'),
    fact(members, run.workers ?? '–', run.strategy && ` ${run.strategy}`),
  ].filter(Boolean));
  progress.hidden = run.phase !== 'running' || !run.has_known_length;
  progress.value = progress.hidden ? 0 : Math.min(1, run.step / run.steps);
}

let shownFindings = '';

// It may take a while, which nothing waits for.
const diagnose = oneAtATime(async () => {
  const name = app.state.runs[0];
  if (document.body.classList.contains('study')) return;
  const findings = await ask('findings', { run: name });
  if (name !== app.state.runs[0] || JSON.stringify(findings) === shownFindings) return;
  shownFindings = JSON.stringify(findings);
  const isOpen = new Map([...banner.children].map(shown => [shown.dataset.cause, shown.open]));
  patchChildren(banner, findings.map(finding => make('details',
    { open: isOpen.get(finding.cause) ?? findings.length === 1, 'data-cause': finding.cause },
    make('summary', make('strong', finding.cause.replaceAll('-', ' ')), finding.rank != null && ` on rank ${finding.rank}`,
      finding.since_step != null && ` since step ${format(finding.since_step)}`,
      finding.expected_gain != null && ` · ${format(finding.expected_gain, 'share')} of the time`),
    make('p', finding.evidence), make('p.remedy', finding.remedy))));
  // A large run shows the ranks that its findings name.
  if (app.state.view === 'ranks' && findings.length > 0) app.view?.refresh();
});

// Counts the calls of open, so that work for an earlier view can tell that it is outdated.
let openings = 0;

/** Opens the view that the state names, for the runs that it names. */
async function open() {
  const opening = ++openings;
  const known = app.state.runs.filter(name => app.runs.some(run => run.name === name));
  if (known.length === 0 && app.runs.length > 0) known.push(app.runs[0].name);
  app.state.runs = known;
  storeAddress(false);
  listRuns();
  describe();
  app.view?.close();
  app.view = null;
  document.body.classList.toggle('empty', known.length === 0);
  if (known.length === 0) {
    content.replaceChildren(make('section.card.welcome', make('h2', 'There are no runs yet'),
      make('p', `Runs appear here as soon as they start in ${app.folders.join(', ')}. `, make('code', 'skein train'), ' starts one.')));
    return;
  }
  const isStudy = name => app.runs.find(run => run.name === name).is_study;
  document.body.classList.toggle('study', Boolean(isStudy(known[0])));
  if (isStudy(known[0])) {
    app.selected = [];
    app.view = studyView(() => ask('study', { run: known[0] }), choose);
    content.replaceChildren(app.view.element);
    await app.view.refresh();
    return;
  }
  const details = await Promise.all(known.map(run => ask('run', { run })));
  if (opening !== openings) return;
  app.selected = known.map((name, at) => ({ name, color: lineColor(at), detail: details[at] }));
  // Until a view is chosen, a finished model of the user's data opens with its result, and any other run with its curves.
  const isSite = details.every(detail => detail.result?.client != null);
  const hasResults = isSite || details.every(({ result }) => result?.test_metrics ?? result?.privacy_statement);
  const view = app.state.view ?? (hasResults ? 'result' : 'curves');
  const [, , create] = views.find(([name]) => name === view);
  for (const tab of tabs.children) tab.setAttribute('aria-current', String(tab.dataset.view === view));
  // A site records no steps; its coordinator has the curves.
  // No federation has the membership changes, checkpoints and logs of ranks.
  const isFederation = details.every(detail => detail.configuration?.protection !== undefined);
  const hidden = isSite ? ['curves', 'ranks', 'events', 'logs'] : isFederation ? ['events', 'logs'] : [];
  for (const tab of tabs.children) tab.hidden = hidden.includes(tab.dataset.view);
  document.body.classList.toggle('outcome', isSite || (hasResults && view === 'result'));
  app.view = create(app);
  content.replaceChildren(app.view.element);
  diagnose();
  await app.view.refresh();
}

const refresh = oneAtATime(async () => {
  const answer = await ask('runs');
  app.folders = answer.folders;
  // Live runs would otherwise swap their places with every step.
  const recency = run => (run.phase === 'running' ? Number.MAX_SAFE_INTEGER : run.changed);
  app.runs = answer.runs.sort((one, other) => recency(other) - recency(one) || one.name.localeCompare(other.name));
  if (app.view == null) {
    await open();
    return;
  }
  listRuns();
  describe();
  const opening = openings;
  for (const run of app.selected) run.detail = await ask('run', { run: run.name });
  if (opening !== openings) return;
  diagnose();
  await app.view?.refresh();
});

function report(error) {
  content.replaceChildren(make('section.card.welcome', make('h2', 'Could not load this view'), make('p', error.message)));
  app.view = null;
}

document.addEventListener('keydown', event => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.matches('input, select')) {
    if (event.key === 'Escape') event.target.blur();
    return;
  }
  const at = app.runs.findIndex(run => run.name === app.state.runs[0]);
  const next = app.runs[at + (event.key === 'k' ? -1 : 1)];
  const action = {
    '/': () => { showRuns(true); search.focus(); }, f: () => app.view?.find?.focus(), j: () => next && choose(next.name),
    k: () => next && choose(next.name), x: () => next && compare(next.name), r: () => app.zoom(), t: switchTheme, '?': () => help.showModal(),
  }[event.key] ?? (tabs.children[event.key - 1]?.hidden === false && (() => app.set({ view: views[event.key - 1][0] })));
  if (!action) return;
  event.preventDefault();
  action();
});
addEventListener('unhandledrejection', event => report(event.reason));
addEventListener('hashchange', () => app.set(readAddress(), true));
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => app.view?.refresh());

document.body.classList.toggle('report', isReport);
document.body.append(
  make('aside', make('header', make('span.logo', 'Skein'), connection, make('button.drawer', { onclick: () => showRuns(false) }, 'Close')), search, list),
  make('main', make('header.top', drawer, title,
    make('button.quiet', { onclick: switchTheme, 'aria-label': 'Toggle theme', title: 'Toggle theme (t)' }, '◐'),
    make('button.quiet', { onclick: () => help.showModal(), 'aria-label': 'Shortcuts', title: 'Shortcuts (?)' }, '?')),
  ending, tabs, facts, progress, banner, content), help);
if (!isReport) {
  document.documentElement.dataset.theme = localStorage.getItem('theme') ?? '';
  // The cookie lets in from now on.
  app.state = { ...app.state, ...readAddress() };
  history.replaceState(null, '', `${location.pathname}${location.hash}`);
}
await refresh();
forgetEarly();
let isLost = false;
if (!isReport) {
  setInterval(() => {
    if (!app.view || isLost || document.hidden) return;
    if (app.runs.some(run => run.phase === 'running')) refresh();
    else diagnose();
  }, betweenChecks);
}
followChanges(changed => {
  connection.textContent = changed ? 'live' : 'no connection';
  connection.classList.toggle('lost', !changed);
  if (changed?.length > 0 || (changed && isLost)) refresh();
  isLost = !changed;
});
