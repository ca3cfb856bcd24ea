import { Chart } from './chart.js';
import { card, make } from './dom.js';
import { HeatMap } from './heat.js';

/** The clients of a federation: how different their data are, and how well the model serves each. */
export function clientsView(app) {
  const labels = new HeatMap({ row: 'client', column: 'label', widest: 64 }), accuracies = new Chart({ unit: 'share', height: 220 });
  const title = 'Accuracy per client, worst first', skew = make('div'), served = make('div');
  return {
    element: make('div.view', card('Samples of each label, by client', skew), served),
    refresh() {
      const { configuration: { client_labels: counts }, result } = app.selected[0].detail;
      skew.replaceChildren(counts ? labels.element : make('p.hint', 'The label distribution of the clients was not recorded.'));
      if (counts) labels.draw({ start: 0, width: 1, ranks: counts.map((means, rank) => ({ rank, means })) }, '', 'Samples of each label');
      const sorted = result?.client_accuracies?.toSorted((one, other) => one - other);
      served.replaceChildren(sorted ? accuracies.card(title) : card(title, make('p.hint', 'Available when the run finishes.')));
      if (sorted) accuracies.draw([{ label: 'accuracy', color: '--line-0', x: sorted.map((_, at) => at + 1), mean: sorted }]);
    },
    close() {
      labels.close();
      accuracies.close();
    },
  };
}
