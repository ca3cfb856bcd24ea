import { color, make } from './dom.js';

/** The room below for the axis, and on the left for the names of rows. */
export const axisHeight = 22, labelWidth = 34;

/**
 * A canvas that says what is under the pointer. Whoever extends it paints, knows the text at a place, and is told of what somebody has
 * dragged over: paint(), textAt(x, y), select(from, to), or select() for everything.
 */
export class Picture {
  constructor() {
    this.canvas = make('canvas', { role: 'img' });
    this.tip = make('div.tip', { hidden: true });
    this.element = make('div.picture', this.canvas, this.tip);
    this.resizing = new ResizeObserver(() => this.data && this.paint());
    this.resizing.observe(this.element);
    let start = null;
    this.canvas.onpointerdown = event => { start = event.offsetX; };
    this.canvas.onpointermove = event => this.point(event);
    this.canvas.onpointerleave = () => { this.tip.hidden = true; };
    this.canvas.onpointerup = event => {
      if (start != null && Math.abs(event.offsetX - start) > 6) this.select(...[start, event.offsetX].sort((one, other) => one - other));
      start = null;
    };
    this.canvas.ondblclick = () => this.select();
  }

  close() {
    this.resizing.disconnect();
  }

  /** An empty sheet of that size, and what to paint on it with. */
  sheet(wide, high) {
    const scale = devicePixelRatio;
    [this.canvas.width, this.canvas.height] = [wide * scale, high * scale];
    [this.canvas.style.width, this.canvas.style.height] = [`${wide}px`, `${high}px`];
    const canvas = this.canvas.getContext('2d');
    canvas.scale(scale, scale);
    canvas.font = '11px system-ui, sans-serif';
    canvas.textBaseline = 'middle';
    canvas.fillStyle = color('--quiet');
    return canvas;
  }

  point(event) {
    const text = this.data && this.textAt(event.offsetX, event.offsetY);
    this.tip.hidden = !text;
    if (!text) return;
    this.tip.textContent = text;
    this.tip.style.left = `${Math.max(0, Math.min(event.offsetX, this.element.clientWidth - this.tip.offsetWidth - 8))}px`;
    this.tip.style.top = `${event.offsetY + 16}px`;
  }
}

/** Dashed lines through all rows of a sheet of that size. */
export function markRows(canvas, places, wide, high) {
  canvas.setLineDash([3, 3]);
  canvas.strokeStyle = color('--ink');
  for (const x of places.filter(x => x >= labelWidth && x <= wide)) {
    canvas.beginPath();
    canvas.moveTo(x, 0);
    canvas.lineTo(x, high - axisHeight);
    canvas.stroke();
  }
}

/** The next number from there that people count in. */
export function roundNumber(least) {
  const power = 10 ** Math.floor(Math.log10(least));
  return [1, 2, 5, 10].map(digit => digit * power).find(number => number >= least * 0.999);
}
