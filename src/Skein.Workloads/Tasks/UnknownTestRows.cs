using Skein.Data;

namespace Skein.Workloads.Tasks;

/// <summary>The rows of a table's test data whose labels are not among the model's classes.</summary>
/// <remarks>
/// They have no loss, so the test split lacks them. They are read again for the metrics, in which they count as wrong, as they do in
/// <c>skein evaluate</c>.
/// </remarks>
/// <param name="target">Has the classes.</param>
/// <param name="open">Opens the whole test data, as the model reads it.</param>
/// <param name="read">Reads the labeled rows of a share.</param>
/// <param name="encode">Returns the features of some rows, in batches.</param>
internal sealed class UnknownTestRows(
    Target target, Func<Table> open, Func<Table, IEnumerable<LabeledRows>> read, Func<LabeledRows, IEnumerable<Tensor>> encode)
{
    public static UnknownTestRows OfTable(TablePreprocessor preprocessor, Func<Table> open)
    {
        return new(preprocessor.Target, () => open().As(preprocessor.Reading), Read, Encode);

        IEnumerable<LabeledRows> Read(Table share) => preprocessor.ReadPlaced(share).Select(static batch => batch.Rows);

        IEnumerable<Tensor> Encode(LabeledRows rows) => rows.Chunks(preprocessor.Width)
            .Select(chunk => tensor(preprocessor.Encode(chunk.Columns), [chunk.Targets.Length, preprocessor.Width]));
    }

    /// <summary>Predicts this rank's share of the rows, which are numbered after those of the test split. Collective.</summary>
    /// <param name="predict">Maps features to probabilities.</param>
    /// <param name="peers">The ranks that score together.</param>
    public ScoredBatch Predict(Func<Tensor, float[]> predict, ReadingGroup peers)
    {
        Table whole = peers.Together(open);
        Table share = whole.ShareOf(peers, keepsColumns: false);
        bool isWeighted = RowWeights.SpecIn(share, target.WeightColumn).Length > 0;
        List<float> predictions = [];
        List<double> weights = [];
        long knownRows = 0;
        double knownWeight = 0;
        peers.Together(() =>
        {
            foreach (LabeledRows rows in read(share)) Add(rows);
        });
        share.Release();

        // The test split has its weights in units of their mean.
        long allKnownRows = peers.Total(knownRows);
        double unit = peers.Concat(knownWeight).Sum() / allKnownRows;
        long first = allKnownRows + peers.Starts(weights.Count)[peers.Rank];
        long[] indices = [.. Enumerable.Range(0, weights.Count).Select(row => first + row)];
        double[] truth = [.. Enumerable.Repeat(-1.0, weights.Count)];
        return new(indices, [.. predictions], truth, [.. weights.Select(weight => weight / unit)]);

        void Add(LabeledRows rows)
        {
            for (int row = 0; row < rows.Targets.Length; row++)
            {
                double weight = isWeighted ? rows.Weights[row] : 1;
                if (rows.Targets[row] < 0)
                {
                    weights.Add(weight);
                    continue;
                }

                knownRows++;
                knownWeight += weight;
            }

            int[] unknown = [.. Enumerable.Range(0, rows.Targets.Length).Where(row => rows.Targets[row] < 0)];
            if (unknown is []) return;
            foreach (Tensor features in encode(rows.Take(unknown)))
            {
                using (features) predictions.AddRange(predict(features));
            }
        }
    }
}
