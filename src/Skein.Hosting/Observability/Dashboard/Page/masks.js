import { cardNode, htmlNode, numberText, svgNode, tableNode } from './nodes.js';

/**
 * One slice of a held-out image. Its masks are pairs of bytes in Base64: a class, and the length of its run.
 * @typedef {{ name: string, dice: number, slice: number, slices: number, width: number, height: number, jpeg: string, truth: string,
 *   predicted: string }} ShownMask
 * @typedef {{ labels: string[], best: ShownMask[], worst: ShownMask[] }} MaskCharts
 */

const unlabeledClass = 255;

/**
 * Returns the card with a segmenter's metrics by class; none if it has only one foreground class.
 * @param {Record<string, number>} metrics
 * @param {Record<string, number>} [baseline]
 */
export function maskClassCards(metrics, baseline) {
  const labels = Object.keys(metrics).flatMap(name => /^dice_(.*)/s.exec(name)?.[1] ?? []);
  const rows = labels.toSorted((one, other) => metrics[`dice_${one}`] - metrics[`dice_${other}`]).map(label =>
    [label, numberText(metrics[`dice_${label}`]), numberText(metrics[`iou_${label}`]), numberText(baseline?.[`dice_${label}`])]);
  return rows.length === 0 ? [] : [cardNode('Classes', 'The weakest class is first.', tableNode(['Class', 'Dice', 'IoU', 'Baseline Dice'], rows))];
}

/**
 * Returns the cards with a segmenter's worst and best masks.
 * @param {MaskCharts} charts
 */
export function maskCards({ labels, best, worst }) {
  /** @type {(title: string, masks: ShownMask[], choice: string) => HTMLElement[]} */
  const cardOf = (title, masks, choice) => {
    if (masks.length === 0) return [];
    const shown = foregroundClasses(masks.flatMap(mask => [...decodeMask(mask.truth), ...decodeMask(mask.predicted)]));
    const key = htmlNode('div', 'key', ...shown.map(label => {
      const entry = htmlNode('span', '', htmlNode('i', 'dot'), labels[label]);
      entry.style.setProperty('--own', maskColor(label));
      return entry;
    }));
    const slices = masks.some(mask => mask.slices > 1) ? ` Each volume shows the slice with ${choice}.` : '';
    const card = cardNode(title, `Filled areas are predicted, and outlines are the true masks.${slices}`,
      key, htmlNode('div', 'samples masks', ...masks.map(mask => maskFigure(mask, labels))));
    card.classList.add('wide');
    return [card];
  };
  return [...cardOf('Worst masks', worst, 'the most wrong pixels'), ...cardOf('Best masks', best, 'the largest true mask')];
}

/**
 * Returns a color that stands out on gray in either theme. The golden angle keeps the hues of many classes apart.
 * @param {number} label
 */
const maskColor = label => `hsl(${(label * 137.5 + 260) % 360} 100% 55%)`;

/** @param {number[]} pixels */
const foregroundClasses = pixels => [...new Set(pixels)].filter(label => label > 0 && label !== unlabeledClass).sort((one, other) => one - other);

/**
 * Returns the class of each pixel.
 * @param {string} encoded
 */
function decodeMask(encoded) {
  const bytes = Array.from(atob(encoded), character => character.charCodeAt(0));
  return bytes.flatMap((label, at) => (at % 2 === 0 ? Array.from({ length: bytes[at + 1] }, () => label) : []));
}

/**
 * @param {ShownMask} mask
 * @param {string[]} labels
 */
function maskFigure({ name, dice, slice, slices, width, height, jpeg, truth, predicted }, labels) {
  /** @type {(pixels: number[], kind: string, trace: typeof traceArea) => SVGElement[]} */
  const shapes = (pixels, kind, trace) => foregroundClasses(pixels).map(label => {
    /** @type {(x: number, y: number) => boolean} */
    const isInside = (x, y) => x >= 0 && x < width && pixels[y * width + x] === label;
    const d = pixels.map((own, at) => (own === label ? trace(at % width, Math.floor(at / width), isInside) : '')).join('');
    const shape = svgNode('path', { d, class: kind, color: maskColor(label) });
    shape.append(svgNode('title', {}, `${labels[label]}, ${kind}`));
    return shape;
  });
  const picture = svgNode('svg', { viewBox: `0 0 ${width} ${height}`, role: 'img', 'aria-label': `${name} with its predicted and true masks` });
  picture.append(
    svgNode('image', { href: `data:image/jpeg;base64,${jpeg}`, width, height, preserveAspectRatio: 'none' }),
    ...shapes(decodeMask(predicted), 'predicted', traceArea), ...shapes(decodeMask(truth), 'true', traceOutline));
  return htmlNode('figure', '', picture, htmlNode('figcaption', '',
    htmlNode('div', '', 'Dice ', htmlNode('b', '', dice.toFixed(3))),
    htmlNode('div', 'hint', slices > 1 ? `${name}, slice ${slice + 1} of ${slices}` : name)));
}

/**
 * Returns the path of the run that begins at a pixel of a mask; empty if none does.
 * @param {number} x
 * @param {number} y
 * @param {(x: number, y: number) => boolean} isInside
 */
function traceArea(x, y, isInside) {
  if (isInside(x - 1, y)) return '';
  let end = x;
  while (isInside(end, y)) end++;
  return `M${x} ${y}H${end}v1H${x}z`;
}

/**
 * Returns the path of those edges of a pixel that lie on its mask's border.
 * @param {number} x
 * @param {number} y
 * @param {(x: number, y: number) => boolean} isInside
 */
function traceOutline(x, y, isInside) {
  return (isInside(x - 1, y) ? '' : `M${x} ${y}v1`) + (isInside(x + 1, y) ? '' : `M${x + 1} ${y}v1`)
    + (isInside(x, y - 1) ? '' : `M${x} ${y}h1`) + (isInside(x, y + 1) ? '' : `M${x} ${y + 1}h1`);
}
