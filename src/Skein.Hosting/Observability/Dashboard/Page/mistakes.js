import { cardNode, htmlNode, numberText, percentText } from './nodes.js';

/**
 * The held-out images that a classifier got wrong. The probability is that of the predicted class.
 * @typedef {{ name: string, truth: string, predicted: string, probability: number, jpeg: string }} Mistake
 * @typedef {{ count: number, worst: Mistake[], withheld?: number }} Mistakes
 */

/**
 * Returns the card with the worst mistakes of an image classifier.
 * @param {Mistakes} mistakes
 */
export function mistakesCard({ count, worst, withheld }) {
  const hidden = withheld ? `This page omits ${withheld} of the worst, whose pixels may show a patient's name. ` : '';
  const shown = worst.length > 0 && count > worst.length ? `These ${worst.length} gave their true class the lowest probability. ` : '';
  const hint = count === 0 ? 'No held-out image was misclassified.'
    : `${numberText(count)} held-out ${count === 1 ? 'image was' : 'images were'} misclassified. ${shown}${hidden}Look for wrong labels, and for kinds of images that training lacks.`;
  const card = cardNode('Worst mistakes', hint, htmlNode('div', 'mistakes', ...worst.map(mistakeFigure)));
  if (worst.length > 0) card.classList.add('wide');
  return card;
}

/** @param {Mistake} mistake */
function mistakeFigure({ name, truth, predicted, probability, jpeg }) {
  const thumbnail = document.createElement('img');
  thumbnail.src = `data:image/jpeg;base64,${jpeg}`;
  thumbnail.alt = `${truth}, predicted as ${predicted}`;
  return htmlNode('figure', '', thumbnail, htmlNode('figcaption', '',
    htmlNode('div', '', 'True: ', htmlNode('b', '', truth)),
    htmlNode('div', '', 'Predicted: ', htmlNode('b', '', predicted), ' ', htmlNode('span', 'hint', percentText(probability))),
    htmlNode('div', 'hint', name)));
}
