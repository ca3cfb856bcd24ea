import { cardNode, htmlNode, numberText, plotNode, scrollNode, svgNode, tableNode } from './nodes.js';
import { classKey } from './quality.js';

/**
 * The backtest ends with `actual`. The values in `later` and `future` follow, and `times` names all three.
 * A run may lack the optional fields.
 * @typedef {{ prediction: number[], lower: number[], upper: number[] }} ForecastBand
 * @typedef {ForecastBand & { target: string, series: string | null, origin: string, actual: (number | null)[], baseline: number[],
 *   later?: (number | null)[], future?: ForecastBand, times?: string[] }} SeriesChart
 * @typedef {SeriesChart & { time_column?: string, group_column?: string | null, series_count?: number, largest?: SeriesChart[] }} ForecastChart
 */

const forecastWidth = 720;

/**
 * Returns the card of a forecast, with a choice of series.
 * @param {ForecastChart} chart
 */
export function forecastCard(chart) {
  const all = chart.largest ?? [chart], content = htmlNode('div', 'series');
  /** @param {SeriesChart} series */
  const show = series => content.replaceChildren(seriesFigure(series, chart.time_column), ...futureTable(series, chart.time_column));
  show(all[0]);
  const card = cardNode(
    chart.future ? `Forecast of ${chart.target}` : 'The last backtest',
    'Bands are 80 % intervals. The backtest forecasts the latest values from the history before them.',
    ...(chart.series == null ? [] : [seriesChoice(chart, all, show)]), content);
  card.classList.add('wide', 'forecast');
  return card;
}

/**
 * @param {ForecastChart} chart
 * @param {SeriesChart[]} all
 * @param {(series: SeriesChart) => void} show
 */
function seriesChoice({ group_column: column, series_count: count = 1 }, all, show) {
  const select = document.createElement('select');
  select.append(...all.map(({ series }) => new Option(series ?? '')));
  select.onchange = () => show(all[select.selectedIndex]);
  const extent = count > all.length
    ? `The ${all.length} largest of ${numberText(count)} series; skein predict forecasts all.`
    : `${count} series, the largest first.`;
  return htmlNode('div', 'chooser', htmlNode('label', '', `${column ?? 'Series'} `, select), count > 1 ? htmlNode('span', 'hint', extent) : '');
}

/**
 * @param {SeriesChart} series
 * @param {string} [timeColumn]
 */
function seriesFigure(series, timeColumn) {
  const { target, origin, baseline, future, times } = series, actual = [...series.actual, ...series.later ?? []];
  // Steps count from the backtest's origin.
  const first = baseline.length + 1 - series.actual.length, next = first + actual.length;
  const values = [actual, baseline, series.lower, series.upper, future?.lower, future?.upper].flat().filter(value => value != null);
  const across = {
    title: timeColumn ?? `Steps after ${origin}`, low: first, high: next + (future?.prediction.length ?? 0) - 0.5,
    ticks: times && timeTicks(times, first, next),
  };
  const upwards = { title: target, low: values.reduce((a, b) => Math.min(a, b)), high: values.reduce((a, b) => Math.max(a, b)) };
  const { plot, x, y, place } = plotNode(`Forecast of ${target}`, across, upwards, forecastWidth);

  /** @type {(line: (number | null)[], start: number) => number[][]} */
  const points = (line, start) => line.flatMap((value, at) => (value == null ? [] : [[start + at, value]]));
  /** @type {(band: ForecastBand, start: number, kind: string) => SVGElement} */
  const bandNode = ({ lower, upper }, start, kind) => {
    const outline = [...points(lower, start), ...points(upper, start).reverse()];
    const bar = [[start - 0.3, lower[0]], [start + 0.3, lower[0]], [start + 0.3, upper[0]], [start - 0.3, upper[0]]];
    return svgNode('polygon', { points: place(lower.length === 1 ? bar : outline), class: kind });
  };
  const lines = [
    { label: 'Actual', line: points(actual, first) }, { label: 'Baseline', line: points(baseline, 1) },
    { label: 'Backtest', line: points(series.prediction, 1) }, ...(future ? [{ label: 'Future', line: points(future.prediction, next) }] : []),
  ];
  plot.append(bandNode(series, 1, 'backtest'));
  if (future) {
    const present = place([[next - 0.5, upwards.low], [next - 0.5, upwards.high]]);
    plot.append(bandNode(future, next, 'future'), svgNode('polyline', { points: present, class: 'ideal' }));
  }
  for (const [at, { line }] of lines.entries()) {
    const tone = `var(--line-${at})`;
    plot.append(svgNode('polyline', { points: place(line), stroke: tone }));
    if (line.length === 1) plot.append(svgNode('circle', { cx: x(line[0][0]), cy: y(line[0][1]), r: 2.5, fill: tone }));
  }
  return htmlNode('div', '', classKey(lines), scrollNode(htmlNode('div', '', plot)));
}

/**
 * Returns as many evenly spaced times as fit, counted from the first one of the future.
 * @param {string[]} times
 * @param {number} first The step of the first time.
 * @param {number} next The first step of the future.
 */
function timeTicks(times, first, next) {
  const labelWidth = 30 + 7 * Math.max(...times.slice(-2).map(time => time.length));
  const stride = Math.ceil((times.length * labelWidth) / forecastWidth);
  /** @type {[number, string][]} */
  const ticks = times.map((time, at) => [first + at, time]);
  // A label at the right edge would be cut off.
  return ticks.filter(([step], at) => (step - next) % stride === 0 && times.length - at > stride / 3);
}

/**
 * @param {SeriesChart} series
 * @param {string} [timeColumn]
 */
function futureTable({ future, times }, timeColumn = '') {
  if (!future || !times) return [];
  const rows = times.slice(times.length - future.prediction.length)
    .map((time, at) => [time, ...[future.prediction, future.lower, future.upper].map(line => numberText(line[at], 4))]);
  return [tableNode([timeColumn, 'Forecast', 'Lower', 'Upper'], rows)];
}
