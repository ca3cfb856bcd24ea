import { color, lineColor } from './dom.js';
import { format } from './format.js';
import { axisHeight, markRows, labelWidth, Picture, roundNumber } from './picture.js';

/** Recent collectives of all ranks, one below the other: who comes late has a short bar, and who waits for it a long one. */
export class Timeline extends Picture {
  /**
   * Draws { costs, kinds, began, seconds, ranks: [{ rank, calls: [[kind, begin, length]] }] }, with calls in microseconds, and the
   * events { kind, time, text } of that time.
   */
  draw(data, events) {
    this.data = data;
    this.marks = events.filter(event => event.kind !== 'checkpoint').map(({ time, text }) => ({ at: (time - data.began) * 1e3, text }))
      .filter(mark => mark.at >= 0 && mark.at <= data.seconds * 1e6);
    const title = `The collectives of ${data.ranks.length} ranks in ${format(data.seconds, 'seconds')}`;
    this.canvas.setAttribute('aria-label', [title, ...this.marks.map(mark => mark.text)].join('; '));
    this.paint();
  }

  paint() {
    const { ranks, kinds, costs, seconds } = this.data;
    const wide = this.element.clientWidth, tall = Math.max(5, Math.min(26, Math.floor(420 / Math.max(1, ranks.length))));
    const high = tall * ranks.length + axisHeight;
    const [from, to] = this.part ?? [0, seconds * 1e6];
    Object.assign(this, { tall, from, scale: (wide - labelWidth) / (to - from) });
    const canvas = this.sheet(wide, high), labelled = roundNumber(Math.max(1, 14 / tall));
    ranks.forEach((rank, at) => {
      if (at % labelled === 0) canvas.fillText(rank.rank, 4, (at + 0.5) * tall);
    });
    canvas.textAlign = 'center';
    const apart = roundNumber((90 * (to - from)) / wide);
    for (let time = Math.ceil(from / apart) * apart; time <= to; time += apart) {
      const x = labelWidth + (time - from) * this.scale;
      canvas.fillStyle = color('--grid');
      canvas.fillRect(x, 0, 1, high - axisHeight);
      canvas.fillStyle = color('--quiet');
      canvas.fillText(format(time / 1e6, 'seconds'), Math.min(Math.max(x, labelWidth + 8), wide - 20), high - axisHeight / 2);
    }
    const tones = kinds.map(kind => color(lineColor(costs.findIndex(cost => cost.collective === kind.collective))));
    canvas.beginPath();
    canvas.rect(labelWidth, 0, wide, high);
    canvas.clip();
    ranks.forEach((rank, at) => {
      for (const [kind, begin, length] of rank.calls) {
        canvas.fillStyle = tones[kind];
        canvas.fillRect(labelWidth + (begin - from) * this.scale, at * tall + 1, Math.max(1, length * this.scale - 0.5), tall - 3);
      }
    });
    markRows(canvas, this.marks.map(mark => labelWidth + (mark.at - from) * this.scale), wide, high);
  }

  select(...places) {
    this.part = places.length > 0 ? places.map(x => this.from + Math.max(0, x - labelWidth) / this.scale) : null;
    this.paint();
  }

  textAt(x, y) {
    const rank = this.data.ranks[Math.floor(y / this.tall)], time = this.from + (x - labelWidth) / this.scale, near = 1 / this.scale;
    const mark = this.marks.find(({ at }) => Math.abs(at - time) <= 3 * near);
    if (mark) return mark.text;
    const call = rank?.calls.find(([, begin, length]) => time >= begin - near && time <= begin + length + near);
    if (!call) return null;
    const { collective, bytes, site } = this.data.kinds[call[0]];
    return `rank ${rank.rank}: ${collective} of ${format(bytes, 'bytes')}, ${format(call[2] / 1e6, 'seconds')}, from ${site}`;
  }
}
