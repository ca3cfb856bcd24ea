import { Chart } from './chart.js';
import { card, make, table } from './dom.js';
import { marksOf } from './events.js';
import { format, titleOf, unitOf } from './format.js';
import { trackChanges } from './nodes.js';

const results = ['test_loss', 'test_accuracy', 'train_loss', 'perplexity', 'bits_per_byte', 'steps', 'samples_per_second', 'wall_seconds', 'peak_rss_bytes',
  'bytes_sent_per_worker', 'mean_staleness', 'max_staleness', 'consensus_distance', 'bytes_up', 'bytes_down', 'epsilon', 'privacy_unit',
  'delta', 'restarts', 'goodput', 'parameter_checksum'];

// A federation has clients, and no ranks that could send or restart.
const resultsOfRanks = ['bytes_sent_per_worker', 'restarts'];

// These are no options, or repeat the configuration.
const fieldsOfJobFile = ['format', 'version', 'resolved', 'workers'], hiddenSettings = ['client_labels', 'rate_after_divergence'];

/** What runs were started with and led to, side by side. */
export function settingsView(app) {
  const element = make('div.view'), consensus = new Chart({}), hasChanged = trackChanges();
  return {
    element,
    refresh() {
      const runs = app.selected, isOne = runs.length === 1;
      const histogram = isOne && runs[0].detail.result?.staleness_histogram;
      const distances = runs.filter(run => run.detail.result?.consensus_history);
      const settings = runs.map(run => settingsOf(withOptions(run.detail)));
      if (hasChanged(runs.map(({ detail }) => [detail.result, detail.configuration, detail.options]))) {
        element.replaceChildren(make(isOne ? 'div.columns' : 'div.view',
          make('div.view', comparison('Results', runs, runs.map(run => resultsOf(run.detail))), histogram && staleness(histogram),
            distances.length > 0 && consensus.card('Distance of the ranks’ models from their mean')),
          comparison(isOne ? 'Settings' : 'Settings that differ', runs, settings)));
      }
      if (distances.length === 0) return;
      consensus.draw(distances.map(run => {
        const history = run.detail.result.consensus_history;
        return { label: run.name, color: run.color, x: history.map(([step]) => step), mean: history.map(([, distance]) => distance) };
      }), { marks: marksOf(distances[0].detail) });
    },
    close: () => consensus.close(),
  };
}

function resultsOf({ result, units }) {
  const lossUnits = { train_loss: units.loss, test_loss: result?.units?.loss ?? units.loss };
  return new Map(results.filter(name => result?.clients == null || !resultsOfRanks.includes(name)).map(name => {
    const text = textOf(name, result?.[name]);
    return [name, text && lossUnits[name] ? `${text} (${lossUnits[name]})` : text];
  }));
}

/**
 * Returns a run's configuration, followed by the options that only its job.json has.
 * @param {{ configuration: Record<string, unknown>, options?: Record<string, unknown> }} detail
 */
function withOptions({ configuration, options }) {
  const others = Object.entries(options ?? {}).filter(([name]) => configuration[name] == null && !fieldsOfJobFile.includes(name));
  return { ...configuration, ...Object.fromEntries(others) };
}

/** Those within others have the names of both. */
function settingsOf(configuration, within = '') {
  return new Map(Object.entries(configuration).filter(([name]) => !hiddenSettings.includes(name)).flatMap(([name, value]) =>
    (value?.constructor === Object ? [...settingsOf(value, `${within}${name} `)] : [[within + name, textOf(name, value)]])));
}

/** A table of what each run has by name; where there are several, what is the same in all comes after it. */
function comparison(title, runs, values) {
  const names = [...new Set(values.flatMap(all => [...all.keys()]))];
  const rows = names.map(name => [titleOf(name), ...values.map(all => all.get(name) ?? '')]).filter(row => row.slice(1).some(Boolean));
  if (runs.length === 1) return card(title, rows.length > 0 ? table(['', ''], rows) : make('p.hint', 'Not available yet.'));
  const differ = row => new Set(row.slice(1)).size > 1, same = rows.filter(row => !differ(row));
  const heads = runs.map(run => make('span', { '--own': `var(${run.color})` }, make('i.dot'), run.name));
  return card(title, same.length < rows.length ? table(['', ...heads], rows.filter(differ)) : make('p.hint', 'No difference.'),
    same.length > 0 && make('details', make('summary', `${same.length} identical`), table(['', ''], same.map(row => row.slice(0, 2)))));
}

/** How many updates were how many steps old; of great ages there are few, so that each line stands for twice as many. */
function staleness(counts) {
  const lines = [];
  for (let from = 0, to = 0; from < counts.length; [from, to] = [to + 1, Math.max(1, 2 * to)]) {
    lines.push([from, to, counts.slice(from, to + 1).reduce((sum, count) => sum + count, 0)]);
  }
  const most = Math.max(...lines.map(([, , count]) => count), 1);
  return card('Staleness of updates, in steps', ...lines.map(([from, to, count]) => make('div.shares',
    make('span', `${from}${to > from ? `–${to}` : ''}`),
    make('div.bar', make('i', { '--own': 'var(--line-0)', '--part': count / most })), make('span', format(count)))));
}

function textOf(name, value) {
  if (value == null) return '';
  if (typeof value === 'number') return format(value, unitOf(name));
  if (typeof value === 'boolean') return value ? 'yes' : 'no';
  return Array.isArray(value) ? value.join(' ') : String(value);
}
