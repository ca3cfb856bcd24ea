import { Chart } from './chart.js';
import { card, make, table } from './dom.js';
import { HeatMap } from './heat.js';

/** The clients of a federation: how different their data are, and how well the model serves each. */
export function clientsView(app) {
  const labels = new HeatMap({ row: 'client', column: 'label', widest: 64 }), accuracies = new Chart({ unit: 'share', height: 220 });
  const title = 'Accuracy per client, worst first', element = make('div.view');
  return {
    element,
    refresh() {
      const { configuration, result } = app.selected[0].detail, counts = configuration.client_labels;
      const sorted = result?.client_accuracies?.toSorted((one, other) => one - other);
      element.replaceChildren(...[
        sitesCard(configuration, result), counts && card('Samples of each label, by client', labels.element), sorted && accuracies.card(title),
      ].filter(Boolean));
      if (counts) labels.draw({ start: 0, width: 1, ranks: counts.map((means, rank) => ({ rank, means })) }, '', 'Samples of each label');
      if (sorted) accuracies.draw([{ label: 'accuracy', color: '--line-0', x: sorted.map((_, at) => at + 1), mean: sorted }]);
    },
    close() {
      labels.close();
      accuracies.close();
    },
  };
}

/** Who took part, and what the coordinator could see of each. */
function sitesCard({ sites, clients, protection }, result) {
  const names = sites ?? result?.client_names ?? [], absent = result?.absent_clients ?? [], count = result?.clients ?? clients;
  const seen = protection?.secure_aggregation
    ? 'With secure aggregation, the coordinator receives masked updates and sums, and learns their totals.'
    : 'Without secure aggregation, the coordinator sees each site’s own updates and sums.';
  const rows = names.map(name => [name, absent.includes(name) ? 'missed rounds' : 'took part']);
  return card(count ? `Sites: ${count}` : 'Sites', protection && make('p.hint', seen), rows.length > 0 && table(['', ''], rows));
}
