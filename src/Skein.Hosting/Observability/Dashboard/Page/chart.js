import { color, make } from './dom.js';
import { format } from './format.js';

const wholeNumbers = Array.from({ length: 12 }, (_, power) => [1, 2, 5].map(digit => digit * 10 ** power)).flat();
const markColors = { fault: '--bad', ranks: '--line-5', checkpoint: '--faint' };

/**
 * Curves over steps or time. A point that stands for several steps shows their mean, and a band from the smallest to the largest.
 * Dragging calls zoom(from, to), a double click zoom().
 */
export class Chart {
  constructor({ unit = '', height = 190, zoom }) {
    this.unit = unit;
    this.height = height;
    this.zoom = zoom;
    this.legend = make('div.legend');
    // It has its room before there is anything to draw: only what is on the screen is asked for.
    this.place = make('div.plot', { '--high': `${height}px` });
    this.width = 300;
    this.resizing = new ResizeObserver(([place]) => {
      this.width = place.contentRect.width;
      this.plot?.setSize({ width: this.width, height: this.height });
    });
    this.resizing.observe(this.place);
  }

  /**
   * Draws lines: { label, color, x, mean, low, high }, where low and high are null if each point is one step.
   * Marks are { x, kind, text }.
   */
  draw(lines, { smoothing = 0, isRate = false, isLogarithmic = false, isTime = false, marks = [] } = {}) {
    this.lines = lines;
    this.marks = marks;
    const shown = value => (isLogarithmic && value <= 0 ? null : value);
    // Slow steps take most of the time, so a rate is smoothed through its durations.
    const invert = value => (isRate && value ? 1 / value : value);
    const tables = lines.map(line => [
      line.x, smooth(line.mean.map(invert), smoothing).map(invert).map(shown),
      (line.high ?? line.mean).map(shown), (line.low ?? line.mean).map(shown),
    ]);
    const data = tables.length === 0 ? [[]] : uPlot.join(tables);
    this.peak = null;
    this.range = isLogarithmic ? null : this.rangeOf(lines);
    const shape = JSON.stringify([
      lines.map(line => [line.label, line.color, line.high == null]), smoothing > 0, isLogarithmic, isTime, color('--ink'),
    ]);
    if (shape === this.shape) {
      this.plot.setData(data);
    } else {
      this.plot?.destroy();
      this.shape = shape;
      this.plot = new uPlot(this.options(lines, smoothing, isLogarithmic, isTime), data, this.place);
    }
    this.describe(null);
  }

  /** A part of a view that holds it. */
  card(title) {
    return make('section.card', make('header', make('h2', title), this.legend), this.place);
  }

  close() {
    this.resizing.disconnect();
    this.plot?.destroy();
  }

  options(lines, smoothing, isLogarithmic, isTime) {
    const axis = {
      stroke: color('--quiet'), font: '11px system-ui, sans-serif', ticks: { show: false }, gap: 6,
      grid: { stroke: color('--grid'), width: 1 },
    };
    const series = lines.flatMap(line => {
      const stroke = color(line.color);
      // Behind a smoothed curve the steps themselves are seen.
      const steps = line.high == null && smoothing > 0 ? { stroke, alpha: 0.3, width: 1 } : { stroke: null, width: 0 };
      return [
        // Some numbers are measured only now and then.
        { stroke, width: 1.75, spanGaps: true, points: { show: false } }, { ...steps, points: { show: false } },
        { stroke: null, width: 0, points: { show: false } },
      ];
    });
    return {
      width: this.width, height: this.height, padding: [8, 18, 0, 0], legend: { show: false },
      scales: { x: { time: false }, y: isLogarithmic ? { distr: 3 } : { range: () => this.range } },
      axes: [
        {
          ...axis, size: 26, space: 56, ...(isTime ? {} : { incrs: wholeNumbers }),
          values: (_, values) => values.map(value => format(value, isTime ? 'seconds' : '')),
        },
        { ...axis, size: 58, space: 36, values: (_, values) => values.map(value => (value == null ? '' : format(value, this.unit))) },
      ],
      series: [{}, ...series],
      bands: lines.flatMap((line, at) => (line.high == null ? [] : [{ series: [3 * at + 2, 3 * at + 3], fill: faded(color(line.color)) }])),
      cursor: {
        y: false, points: { size: (_, at) => (at % 3 === 1 ? 7 : 0) },
        drag: { x: true, y: false, setScale: false },
        sync: { key: isTime ? 'time' : 'steps', filters: { pub: type => type === 'mousemove' || type === 'mouseleave' } },
        bind: { dblclick: () => () => this.zoom?.() },
      },
      hooks: {
        setSelect: [plot => {
          if (plot.select.width < 4) return;
          const [from, to] = [plot.select.left, plot.select.left + plot.select.width].map(at => plot.posToVal(at, 'x'));
          plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
          this.zoom?.(from, to);
        }],
        setCursor: [plot => this.describe(plot.cursor.idx)],
        draw: [plot => drawMarks(plot, this.marks)],
      },
    };
  }

  /** Shows the values at the cursor, or the last ones. */
  describe(at) {
    const data = this.plot.data;
    const values = this.lines.map((line, index) => {
      let point = at ?? data[0].length - 1;
      while (point > 0 && data[3 * index + 1]?.[point] == null) point--;
      return make('span.value', { '--own': `var(${line.color})`, title: line.label },
        this.lines.length > 1 && make('i.dot'), line.short && make('small', line.short, ' '), format(data[3 * index + 1]?.[point], this.unit));
    });
    const mark = at != null && this.marks.find(one =>
      Math.abs(this.plot.valToPos(one.x, 'x') - this.plot.valToPos(data[0][at], 'x')) < 5);
    this.legend.replaceChildren(
      ...(mark ? [make(`span.note.${mark.kind}`, mark.text)] : this.peak && at == null ? [make('span.note', this.peak)] : []), ...values);
  }

  // A first step that takes a thousand times as long as the others would leave a flat line of these.
  rangeOf(lines) {
    const means = lines.flatMap(line => line.mean).filter(value => value != null).sort((one, other) => one - other);
    if (means.length === 0) return [0, 1];
    const at = share => means[Math.floor(share * (means.length - 1))];
    const spread = at(0.98) - at(0.02);
    let low = means[0], high = means.at(-1);
    for (const line of lines) {
      for (const value of line.high ?? []) if (value > high) high = value;
      for (const value of line.low ?? []) if (value != null && value < low) low = value;
    }
    const most = at(0.98) + 3 * spread;
    if (spread > 0 && high > most) {
      this.peak = `peak ${format(high, this.unit)}`;
      high = most;
    }
    if (low >= 0 && low < 0.4 * high) low = 0;
    const margin = (high - low) * 0.06 || Math.abs(high) * 0.1 || 1;
    return [low === 0 ? 0 : low - margin, high + margin];
  }
}

/** As TensorBoard does, without drawing the first values towards 0. What is no noise, as a schedule, stays as it is. */
function smooth(values, keep) {
  const there = values.filter(value => value != null);
  const turns = there.reduce((sum, value, at) => sum + Math.abs(value - (there[at - 1] ?? value)), 0);
  if (turns < 4 * (Math.max(...there) - Math.min(...there))) return values;
  let mean = 0, weight = 0;
  return values.map(value => {
    if (value == null || keep === 0) return value;
    mean = keep * mean + (1 - keep) * value;
    weight = keep * weight + 1 - keep;
    return mean / weight;
  });
}

const faded = tone => tone.replace(/^rgb\((.*)\)$/, 'rgba($1, 0.18)');

function drawMarks(plot, marks) {
  const { ctx: canvas, bbox: { left, top, width, height } } = plot;
  canvas.save();
  for (const mark of marks) {
    const x = Math.round(plot.valToPos(mark.x, 'x', true));
    if (x < left || x > left + width) continue;
    canvas.strokeStyle = canvas.fillStyle = color(markColors[mark.kind]);
    canvas.lineWidth = devicePixelRatio;
    const isSmall = mark.kind === 'checkpoint';
    canvas.setLineDash(isSmall ? [] : [3 * devicePixelRatio, 3 * devicePixelRatio]);
    canvas.beginPath();
    canvas.moveTo(x, isSmall ? top + height - 6 * devicePixelRatio : top);
    canvas.lineTo(x, top + height);
    canvas.stroke();
    if (isSmall) continue;
    canvas.beginPath();
    canvas.arc(x, top, 3 * devicePixelRatio, 0, 2 * Math.PI);
    canvas.fill();
  }
  canvas.restore();
}
