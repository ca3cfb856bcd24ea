using Skein.Data;

namespace Skein.Workloads.Tasks;

/// <summary>The rows of a table's test data whose labels are not among the model's classes.</summary>
/// <remarks>
/// They have no loss, so the test split lacks them. They are read again for the metrics, in which they count as wrong, as they do in
/// <c>skein evaluate</c>.
/// </remarks>
/// <param name="preprocessor">Encodes the rows.</param>
/// <param name="open">Opens the whole test data.</param>
internal sealed class UnknownTestRows(TablePreprocessor preprocessor, Func<Table> open)
{
    /// <summary>Predicts this rank's share of the rows, which are numbered after those of the test split. Collective.</summary>
    /// <param name="predict">Maps features to probabilities.</param>
    /// <param name="peers">The ranks that score together.</param>
    public ScoredBatch Predict(Func<Tensor, float[]> predict, ReadingGroup peers)
    {
        Table whole = peers.Together(() => open().As(preprocessor.Reading));
        Table share = whole.ShareOf(peers, keepsColumns: false);
        bool isWeighted = RowWeights.SpecIn(share, preprocessor.Target.WeightColumn).Length > 0;
        List<float> predictions = [];
        List<double> weights = [];
        long knownRows = 0;
        double knownWeight = 0;
        peers.Together(() =>
        {
            foreach ((LabeledRows rows, _) in preprocessor.ReadPlaced(share)) Add(rows);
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
            foreach (LabeledRows chunk in rows.Take(unknown).Chunks(preprocessor.Width))
            {
                using Tensor features = tensor(preprocessor.Encode(chunk.Columns), [chunk.Targets.Length, preprocessor.Width]);
                predictions.AddRange(predict(features));
            }
        }
    }
}
