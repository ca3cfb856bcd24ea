import { ask, isReport } from './api.js';
import { Chart } from './chart.js';
import { clientsView } from './clients.js';
import { card, lineColor, make, oneAtATime, table } from './dom.js';
import { eventsOf, marksOf } from './events.js';
import { format, phases, titleOf, unitOf } from './format.js';
import { HeatMap } from './heat.js';
import { Timeline } from './timeline.js';

const measures = [
  'step_seconds', ...phases.map(phase => `${phase}_seconds`), 'core_wait_seconds', 'gc_pause_seconds', 'cpu_seconds', 'rss_bytes', 'bytes_sent',
];
const mostLines = 12;

// Between more ranks than this, a table of the slowest links replaces the matrix.
const mostInMatrix = 64, mostLinks = 12;

/** What each rank spends its time on, where and when; of a federation, what its clients are like. */
export const ranksView = app => (app.selected[0].detail.axis === 'round' ? clientsView(app) : costsView(app));

function costsView(app) {
  const heat = new HeatMap({ row: 'rank', column: 'step', zoom: (from, to) => app.zoom(from, to) }), timeline = new Timeline();
  const lines = new Chart({ height: 220, zoom: (from, to) => app.zoom(from, to) });
  const select = make('select', { 'aria-label': 'Metric', onchange: () => app.set({ measure: select.value }) },
    measures.map(name => make('option', { value: name }, titleOf(name))));
  const whole = make('button.quiet', { onclick: () => app.zoom() }, 'Reset zoom');
  const scale = make('span.scale'), hint = make('p.hint'), shares = make('div'), calls = make('div');
  const links = new HeatMap({ row: 'rank', column: 'to rank', widest: 84, isRate: true }), network = make('div');
  const everyRank = new HeatMap({ row: 'rank' }), outliers = make('p.hint');
  const overviewCard = card('Recent work per step, without waiting', outliers, everyRank.element);
  const element = make('div.view',
    make('div.tools', make('label', 'Show', select), scale, whole, hint),
    make('section.card', make('h2', 'Heat map by rank and step'), heat.element), lines.card('By rank'), card('Time breakdown', shares),
    make('div.columns', card('Recent collectives', calls), card('Network bandwidth between ranks', network)));

  const refresh = oneAtATime(async () => {
    const { measure, from, to } = app.state, run = app.selected[0], unit = unitOf(measure);
    select.value = measure;
    whole.hidden = isReport || from == null;
    const [answer, collectives] = await Promise.all([
      ask('ranks', { run: run.name, name: measure, from, to, points: Math.max(60, Math.min(300, Math.round(heat.element.clientWidth / 4))) }),
      ask('collectives', { run: run.name }),
    ]);
    if (!answer || answer.ranks.length === 0) {
      hint.textContent = 'No step timings have been recorded.';
      return;
    }
    hint.textContent = answer.read < 1 ? `Reading: ${Math.floor(answer.read * 100)} %` : '';
    if (answer.overview) {
      element.prepend(overviewCard);
      outliers.textContent = describeOverview(answer);
      everyRank.draw(gridOf(answer.overview), 'seconds', 'Work per step');
    }
    const marks = marksOf(run.detail);
    heat.draw(answer, unit, titleOf(measure), marks);
    scale.replaceChildren(format(heat.low, unit), make('i.ramp'), format(heat.high, unit));
    lines.unit = unit;
    lines.draw(answer.ranks.slice(0, mostLines).map((rank, at) => ({
      label: `rank ${rank.rank}`, short: `${rank.rank}`, color: lineColor(at), mean: rank.means, low: null, high: null,
      x: rank.means.map((_, column) => answer.start + (column + 0.5) * answer.width - 0.5),
    })), { marks });
    shares.replaceChildren(keyOf(), ...answer.ranks.map(bar), costTable(answer.ranks));
    const isRecorded = collectives.costs.length > 0;
    calls.replaceChildren(...(isRecorded ? [timeline.element, callTable(collectives.costs)] : [make('p.hint', 'No collectives are recorded.')]));
    if (isRecorded) timeline.draw(collectives, eventsOf(run.detail));
    const isSent = collectives.links.length > 0;
    const isLarge = collectives.links.some(link => Math.max(link.from, link.to) >= mostInMatrix);
    network.replaceChildren(...(isLarge ? slowestLinks(collectives.links) : isSent
      ? [make('p.hint', 'Rows are sending ranks; columns are receiving ranks.'), links.element]
      : [make('p.hint', 'Little or no TCP traffic: ranks on the same host use shared memory.')]));
    if (isSent && !isLarge) links.draw(matrixOf(collectives.links), 'bytes/s', 'Bandwidth');
    if (answer.read < 1) setTimeout(refresh, 20);
  });
  return {
    element, refresh,
    close() {
      everyRank.close();
      heat.close();
      lines.close();
      timeline.close();
      links.close();
    },
  };
}

const describeOverview = ({ overview, ranks }) =>
  `One cell for each of ${format(overview.ranks.length)} ranks; ${overview.outliers}. `
  + `The median is ${format(overview.usual_seconds, 'seconds')}. The charts below show ${ranks.length} ranks, outliers first.`;

/** Lays all ranks out in up to 16 rows. The colours reach to twice the median, so that noise does not look like a fault. */
function gridOf({ ranks, work_seconds: seconds, usual_seconds: usual }) {
  const cells = 1 + (ranks.at(-1) ?? 0), columns = 64 * Math.ceil(cells / 1024);
  const rows = Array.from({ length: Math.ceil(cells / columns) }, (_, row) => ({ rank: row * columns, means: Array(columns).fill(null) }));
  ranks.forEach((rank, at) => { rows[Math.floor(rank / columns)].means[rank % columns] = seconds[at]; });
  return { start: 0, width: 1, ranks: rows, count: ranks.length, range: [0.8 * usual, 2 * usual] };
}

const slowestLinks = links => [
  make('p.hint', 'The slowest links of the ranks shown.'),
  table(['From', 'To', '#Bandwidth'], [...links].sort((one, other) => one.bytes_per_second - other.bytes_per_second).slice(0, mostLinks)
    .map(link => [`rank ${link.from}`, `rank ${link.to}`, format(link.bytes_per_second, 'bytes/s')])),
];

/** A row for each rank that has sent, with what it has sent to each. */
function matrixOf(links) {
  const count = 1 + Math.max(...links.flatMap(link => [link.from, link.to]));
  const ranks = Array.from({ length: count }, (_, rank) => ({ rank, means: Array(count).fill(null) }));
  for (const link of links) ranks[link.from].means[link.to] = link.bytes_per_second;
  return { start: 0, width: 1, ranks };
}

const named = (tone, text) => make('span', { '--own': `var(${tone})` }, make('i.dot'), text);

const parts = [
  ...phases.map((phase, at) => ({ phase, title: titleOf(`${phase}_seconds`), tone: lineColor(at) })), { title: 'Other', tone: '--faint' },
];

const keyOf = () => make('div.key', parts.map(part => named(part.tone, part.title)));

function bar(rank) {
  const total = rank.seconds || 1, known = phases.reduce((sum, phase) => sum + rank.phases[phase], 0);
  const shares = parts.map(part => ({ ...part, share: Math.max(0, part.phase ? rank.phases[part.phase] : total - known) / total }));
  const text = shares.map(part => `${part.title} ${Math.round(100 * part.share)} %`).join(', ');
  return make('div.shares', make('span', `rank ${rank.rank}`), make('div.bar', { role: 'img', 'aria-label': text, title: text },
    shares.map(part => make('i', { '--own': `var(${part.tone})`, '--part': part.share }))));
}

const costTable = ranks => table(
  ['Rank', '#Steps', '#Time per step', '#Cores busy', '#Waited for a core', '#Peak memory', '#Sent'],
  ranks.map(rank => [`rank ${rank.rank}`, format(rank.last), format(rank.seconds / rank.last, 'seconds'),
    (rank.cpu_seconds / rank.seconds).toFixed(1), format(rank.core_wait_seconds, 'seconds'), format(rank.memory_bytes, 'bytes'), format(rank.bytes_sent, 'bytes')]));

const callTable = costs => table(
  ['Collective', '#Calls', '#Size', '#Time per call', '#Bandwidth', '#Total time'],
  costs.map((cost, at) => [named(lineColor(at), cost.collective), format(cost.calls), format(cost.bytes, 'bytes'),
    format(cost.median_seconds, 'seconds'), cost.bytes > 0 && format(cost.bytes_per_second, 'bytes/s'), format(cost.seconds, 'seconds')]));
