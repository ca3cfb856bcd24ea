using Skein.Data.Preprocessing.Decisions;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>
/// The splits on which all candidates are fitted and compared: five folds of a small table, and one split of a large or time-ordered one.
/// They keep groups and duplicates together, and never include a row that gives the run's score. Each rank reads only the rows that
/// it owns, and all make the same calls.
/// </summary>
internal sealed class BlendSplits : IDisposable
{
    private const int Folds = 5, MaxFoldedRows = 20_000, MaxFoldedValues = 1 << 24;
    private const int MaxScoredRows = 50_000, MaxScoredOutputs = 1 << 20, BatchRows = 2048;

    // Rows that are equal by chance would disagree about their labels more often.
    private const double FewestRepeats = 0.05, MinAgreement = 0.95;

    private readonly Target target;
    private readonly ReadingGroup peers;
    private readonly InMemoryDataset? pooled;

    // For each split, the validation rows that choose the blend.
    private readonly TreeRows[] scored;

    // The places of the scored rows that have copies; see Recall.
    private readonly int[] repeats = [];

    /// <param name="data">The job's data.</param>
    /// <param name="width">The number of features in a row.</param>
    /// <param name="seed">Draws the splits.</param>
    /// <param name="keepsValidation">Whether the job reports on its validation rows, so that no model may be trained on them.</param>
    /// <param name="peers">The ranks.</param>
    /// <param name="decisions">Those of the run, which stores the splits; or null.</param>
    public BlendSplits(TrainingData data, int width, long seed, bool keepsValidation, ReadingGroup peers, RunDecisions? decisions = null)
    {
        (target, this.peers) = (data.Target!, peers);
        var spare = data.Validation?.Data == data.Test || keepsValidation ? null : data.Validation?.Data;
        int count = data.Train.Count + (spare?.Count ?? 0);
        RowKeys keys = data.Split!.TrainingKeys();
        if (MayFold(count, width) && keys.Times is null && GatherKeys() is var all
            && Math.Min(all.Units?.Distinct().Count() ?? count, Folds) is > 1 and var parts)
        {
            pooled = Join(spare is null ? [data.Train] : [data.Train, spare]);
            int[] folds = InnerSplits.AssignFolds(all, parts, seed, decisions);
            All = [.. Enumerable.Range(0, parts).Select(fold => Divide(pooled, row => folds[row] == fold))];
            scored = [.. All.Select(static split => split.Validation)];
            Rows = ReadLabels();
            if (all is { Units: { } units, HasGroups: false }) repeats = FindRepeats(units);
            return;
        }

        if (spare is null)
        {
            RowRole[] roles = InnerSplits.HoldOutForStopping(keys, seed, decisions);
            All = [Divide(data.Train, row => roles[row] != RowRole.Training)];
        }
        else
        {
            All = [(new TreeRows(Clamped(data.Train)), new TreeRows(Clamped(spare)))];
        }

        TreeRows held = All[0].Validation;
        IEnumerable<long> sample = held.Spread(Math.Min(held.Count, Math.Min(MaxScoredRows, MaxScoredOutputs / target.Width)));
        scored = [held.Keep([.. sample.Where(held.Owns)], peers)];
        (Rows, IsLarge) = (ReadLabels(), keys.IsLarge);

        RowKeys GatherKeys() => spare is null ? keys.Gathered() : new SplitKeys(role => data.Split.Of(role).Gathered()).PooledKeys();
    }

    /// <summary>Whether several ranks would divide the rows of the split.</summary>
    public bool IsLarge { get; }

    public IReadOnlyList<(TreeRows Training, TreeRows Validation)> All { get; }

    /// <summary>The rows that choose the blend.</summary>
    public HeldOutLabels Rows { get; }

    /// <summary>Returns whether a table is small enough for folds.</summary>
    public static bool MayFold(int rows, int width) => rows <= Math.Min(MaxFoldedRows, MaxFoldedValues / width);

    /// <summary>Returns the likely size of a table's splits, before its rows are loaded.</summary>
    public static FitSize PredictSize(EncodedTable table, TaskOptions options)
    {
        int training = table.TrainingRows;
        int spare = options.ValidationMetrics ? 0 : table.ValidationRowsBesideTest;
        int count = training + spare;
        if (MayFold(count, table.Preprocessor.Width) && options.TimeColumn is null) return new(count - (count / Folds), IsFold: true);
        int stoppingRows = spare > 0 ? 0 : (int)(training * HoldOut.DefaultShare);
        return new(training - stoppingRows, IsFold: false);
    }

    /// <summary>Returns the most splits that so many rows can get.</summary>
    public static int CountMaxSplits(int rows) => rows <= MaxFoldedRows ? Folds : 1;

    /// <summary>Returns the outputs for the <see cref="Rows"/>, each from the member that was not trained on it.</summary>
    public float[] Predict(IReadOnlyList<nn.Module<Tensor, Tensor>> members) => Read((split, features, _) => members[split].call(features));

    /// <summary>
    /// Returns the outputs by which a candidate is weighted. If many rows have exact copies, many new rows will be copies too, and a model
    /// that remembers them is right more often than its folds show. Such rows therefore get the output of a member that has seen them.
    /// </summary>
    /// <param name="members">The candidate's models.</param>
    /// <param name="outputs">The result of <see cref="Predict"/>.</param>
    public float[] Recall(IReadOnlyList<nn.Module<Tensor, Tensor>> members, float[] outputs)
    {
        if (repeats.Length == 0) return outputs;
        float[] seen = Predict([.. members.Skip(1), members[0]]), mixed = [.. outputs];
        foreach (int place in repeats) Array.Copy(seen, place * target.Width, mixed, place * target.Width, target.Width);
        return mixed;
    }

    public void Dispose() => pooled?.Dispose();

    private InMemoryDataset Join(Dataset<(Tensor Features, Tensor Labels)>[] parts)
    {
        using var scope = NewDisposeScope();
        (Tensor Features, Tensor Labels)[] rows =
            Array.ConvertAll(parts, part => part.Collect([.. Enumerable.Sequence(0L, part.Count - 1, 1)], peers));
        return new(cat([.. rows.Select(static part => part.Features)], 0), cat([.. rows.Select(static part => part.Labels)], 0));
    }

    private (TreeRows Training, TreeRows Validation) Divide(Dataset<(Tensor Features, Tensor Labels)> data, Func<int, bool> isHeldOut)
    {
        var all = new TreeRows(Clamped(data));
        TreeRows training = all.Where(row => !isHeldOut(row), peers), validation = all.Where(isHeldOut, peers);
        // A table of one or two different rows has none to spare.
        return training.Count == 0 || validation.Count == 0 ? (all, all) : (training, validation);
    }

    // For the linear model and the weights, which gather the labels themselves.
    private Dataset<(Tensor Features, Tensor Labels)> Clamped(Dataset<(Tensor Features, Tensor Labels)> data) =>
        target.Low is null ? data : data.Select(batch => (batch.Features, TreeRows.Clamp(batch.Labels, target)));

    private int[] FindRepeats(int[] units)
    {
        long[] rows = [.. scored.SelectMany(static split => split.Indices!)];
        int[][] copies =
            [.. Enumerable.Range(0, rows.Length).GroupBy(place => units[rows[place]]).Select(static same => same.ToArray())
                .Where(static same => same.Length > 1)];
        float[] labels = Rows.Labels;
        int[] agreeing = [.. copies.Where(same => same.All(place => labels[place] == labels[same[0]])).SelectMany(static same => same)];
        return agreeing.Length >= Math.Max(FewestRepeats * rows.Length, MinAgreement * copies.Sum(static same => same.Length))
            ? agreeing
            : [];
    }

    private HeldOutLabels ReadLabels() => new(
        target, Read((_, _, labels) => RowLabels.Split(labels, target).Labels),
        target.IsWeighted ? [.. Read((_, _, labels) => RowLabels.Split(labels, target).Weights!)] : null);

    // Concatenates a function of the split's index, the features and the labels over all scored rows.
    private float[] Read(Func<int, Tensor, Tensor, Tensor> select)
    {
        using var noGradient = no_grad();
        List<float> values = [];
        foreach ((int split, TreeRows rows) in scored.Index())
        {
            foreach (long[] positions in rows.ShareOf(0, 1).Chunk(BatchRows))
            {
                using var scope = NewDisposeScope();
                (Tensor features, Tensor labels) = rows.Gather(positions);
                values.AddRange(TreeModel.ValuesOf(select(split, features, labels).to(float32).contiguous()));
            }
        }

        return scored[0].Data.OwnersAmong(peers).Concat(values.ToArray());
    }
}
