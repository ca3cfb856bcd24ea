import { cardNode, htmlNode, numberText, svgNode, tableNode } from './nodes.js';

/**
 * A detector's results on held-out images. The edges of a box are its left, top, right and bottom, as fractions of the image.
 * @typedef {{ label: string, score: number, edges: number[] }} ObjectBox
 * @typedef {{ name: string, width: number, height: number, jpeg: string, truth: ObjectBox[], found: ObjectBox[] }} SampleImage
 * @typedef {{ classes: { label: string, boxes: number, average_precision: number }[], threshold: number, samples: SampleImage[] }} DetectionCharts
 */

/**
 * Returns the cards of a detector: sample images with their boxes, and each class's average precision.
 * @param {DetectionCharts} charts
 */
export function detectionCards({ classes, threshold, samples }) {
  const shown = [...new Set(samples.flatMap(sample => [...sample.truth, ...sample.found]).map(box => box.label))].sort();
  /** @param {string} label */
  const colorOf = label => `var(--line-${shown.indexOf(label) % 8})`;
  const key = htmlNode('div', 'key', ...shown.map(label => {
    const entry = htmlNode('span', '', htmlNode('i', 'dot'), label);
    entry.style.setProperty('--own', colorOf(label));
    return entry;
  }));
  const images = cardNode(
    'Sample images', `Solid boxes were found with a score of ${threshold} or more, and dashed boxes are the annotations. Point at one for its score.`,
    key, htmlNode('div', 'samples', ...samples.map(sample => sampleFigure(sample, colorOf))));
  images.classList.add('wide');
  const rows = classes.toSorted((one, other) => one.average_precision - other.average_precision)
    .map(one => [one.label, numberText(one.boxes), one.average_precision.toFixed(3)]);
  const table = cardNode('Classes', 'The weakest class is first.', tableNode(['Class', 'Boxes', 'Average precision'], rows));
  return samples.length > 0 ? [images, table] : [table];
}

/**
 * @param {SampleImage} sample
 * @param {(label: string) => string} colorOf
 */
function sampleFigure({ name, width, height, jpeg, truth, found }, colorOf) {
  /** @type {(box: ObjectBox, kind: string, title: string) => SVGElement} */
  const outline = ({ label, edges: [left, top, right, bottom] }, kind, title) => {
    const box = svgNode('rect', {
      x: left * width, y: top * height, width: (right - left) * width, height: (bottom - top) * height, class: kind, stroke: colorOf(label),
    });
    box.append(svgNode('title', {}, title));
    return box;
  };
  const picture = svgNode('svg', { viewBox: `0 0 ${width} ${height}`, role: 'img', 'aria-label': `${name}: ${found.length} boxes found` });
  picture.append(
    svgNode('image', { href: `data:image/jpeg;base64,${jpeg}`, width, height }),
    ...truth.map(box => outline(box, 'truth', `${box.label}, annotated`)), ...found.map(box => outline(box, 'found', `${box.label} ${box.score}`)));
  return htmlNode('figure', '', picture, htmlNode('figcaption', 'hint', `${name}: ${found.length} found, ${truth.length} annotated`));
}
