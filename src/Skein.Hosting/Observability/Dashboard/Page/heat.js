import { color } from './dom.js';
import { format } from './format.js';
import { axisHeight, markRows, labelWidth, Picture, roundNumber } from './picture.js';

/** Rows from top to bottom, columns from left to right, and a number as a colour: ranks over steps, or who has sent to whom. */
export class HeatMap extends Picture {
  /**
   * Names what rows and columns are; cells are no wider than that, and dragging calls zoom(from, to) with columns. Of a rate little is bad,
   * and cells say how much it is.
   */
  constructor({ row, column, widest = Infinity, isRate = false, zoom = () => {} }) {
    super();
    Object.assign(this, { row, column, widest, isRate, zoom });
  }

  /**
   * Draws { start, width, ranks: [{ rank, means }] }: each column stands for so many; marks are { x, kind, text }. The data may fix the
   * `range` of the colours, and give the `count` of ranks if a row has several.
   */
  draw(data, unit, title, marks = []) {
    Object.assign(this, { data, unit, marks });
    const values = data.ranks.flatMap(rank => rank.means).filter(value => value != null).sort((one, other) => one - other);
    const at = share => values[Math.floor(share * (values.length - 1))] ?? 0;
    // One long step would leave one colour for all others.
    [this.low, this.high] = this.isRate ? [values.at(-1), 0] : [at(0.02), Math.max(at(0.98), at(0.02) + 1e-12)];
    if (data.range) [this.low, this.high] = data.range;
    const count = data.count ?? data.ranks.length;
    this.canvas.setAttribute(
      'aria-label', `${title} of ${count} ${this.row}s, from ${format(this.low, unit)} to ${format(this.high, unit)}`);
    this.paint();
  }

  paint() {
    const { ranks, start, width } = this.data, columns = ranks[0]?.means.length ?? 0;
    const wide = Math.min(this.element.clientWidth, labelWidth + columns * this.widest);
    const tall = Math.max(2, Math.min(26, Math.floor(420 / Math.max(1, ranks.length)))), high = tall * ranks.length + axisHeight;
    Object.assign(this, { tall, cell: (wide - labelWidth) / Math.max(1, columns) });
    const canvas = this.sheet(wide, high), tones = Array.from({ length: 32 }, (_, at) => toneAt(at / 31));
    const labelled = roundNumber(Math.max(1, 14 / tall));
    ranks.forEach((rank, at) => {
      if (at % labelled === 0) canvas.fillText(rank.rank, 4, (at + 0.5) * tall);
    });
    ranks.forEach((rank, at) => rank.means.forEach((value, column) => {
      if (value == null) return;
      const part = Math.min(1, Math.max(0, (value - this.low) / (this.high - this.low)));
      canvas.fillStyle = tones[Math.round(part * 31)];
      canvas.fillRect(labelWidth + column * this.cell, at * tall, this.cell + 0.6, tall - (tall > 8 ? 1 : 0));
      if (!this.isRate || this.cell < 60 || tall < 14) return;
      canvas.fillStyle = color(part > 0.6 ? '--surface' : '--ink');
      canvas.fillText(format(value, this.unit), labelWidth + column * this.cell + 6, (at + 0.5) * tall);
    }));
    const placeOf = step => labelWidth + ((step - start + 0.5) / width) * this.cell;
    canvas.fillStyle = color('--quiet');
    canvas.textAlign = 'center';
    const apart = roundNumber(Math.max(1, (columns * width * Math.min(90, this.widest)) / wide));
    for (let step = Math.ceil(start / apart) * apart; step < start + columns * width; step += apart) {
      canvas.fillText(format(step), Math.min(placeOf(step), wide - 4 * format(step).length), high - axisHeight / 2);
    }
    markRows(canvas, this.marks.filter(mark => mark.kind !== 'checkpoint').map(mark => placeOf(mark.x)), wide, high);
  }

  select(...places) {
    this.zoom(...places.map(x => Math.round(this.data.start + (Math.max(0, x - labelWidth) / this.cell) * this.data.width)));
  }

  textAt(x, y) {
    const { ranks, start, width } = this.data;
    const rank = ranks[Math.floor(y / this.tall)], column = Math.floor((x - labelWidth) / this.cell);
    if (rank?.means[column] == null) return null;
    if (this.data.count) return `${this.row} ${rank.rank + column}: ${format(rank.means[column], this.unit)}`;
    const first = start + column * width, steps = width > 1 ? `${format(first)}–${format(first + width - 1)}` : format(first);
    return `${this.row} ${rank.rank}, ${this.column} ${steps}: ${format(rank.means[column], this.unit)}`;
  }
}

/** From little to much, in steps that look alike. */
function toneAt(part) {
  const at = Math.min(2, Math.floor(part * 3)), within = part * 3 - at;
  const [from, to] = [at, at + 1].map(stop => color(`--heat-${stop}`).match(/[\d.]+/g).map(Number));
  return `rgb(${from.map((channel, place) => Math.round(channel + within * (to[place] - channel))).join(',')})`;
}
