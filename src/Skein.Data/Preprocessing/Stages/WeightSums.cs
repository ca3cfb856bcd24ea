using Skein.Data.Prediction;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Sums the weights of each split exactly, so that no result depends on how ranks divide the rows.</summary>
internal sealed class WeightSums(Target target, ColumnSpec weight) : IRowStatistic
{
    // Weights are uneven if their effective sample size (Kish 1965) is below both of these.
    private const double FewRows = 100, SmallShare = 0.02;

    // By role: training, validation and test rows.
    private readonly SplitSums[] splits = [new(), new(), new()];

    // The weight of each class's training rows; for a regression, their weighted targets.
    private readonly ExactSum[] outcomes = [.. Enumerable.Range(0, target.Width).Select(static _ => new ExactSum())];

    public IReadOnlyList<ColumnSpec> Columns => [weight];

    private IEnumerable<IMergeable> Parts => [.. splits.SelectMany(static split => split.Parts), .. outcomes];

    public void Add(RowBatch rows)
    {
        (double[] targets, RowRole[] roles, int[] training) = rows.Split;
        ReadOnlySpan<double> weights = rows[0].Numbers;
        for (int row = 0; row < roles.Length; row++)
        {
            if (roles[row] != RowRole.LeftOut) splits[(int)roles[row]].Add(weights[row]);
        }

        foreach (int row in training)
        {
            if (target.IsClassification) outcomes[(int)targets[row]].Add(weights[row]);
            else outcomes[0].Add(weights[row] * target.Clamp(targets[row]));
        }
    }

    public void Write(BinaryWriter writer)
    {
        foreach (IMergeable part in Parts) part.Write(writer);
    }

    public void Merge(BinaryReader other)
    {
        foreach (IMergeable part in Parts) part.Merge(other);
    }

    /// <summary>Warns of uneven weights.</summary>
    /// <exception cref="InvalidDataException">A split has no weight.</exception>
    public void Check(Table table, List<Notice> notices)
    {
        foreach (SplitSums split in splits)
        {
            long count = split.Rows.Usable + split.Rows.Skipped;
            if (count == 0) continue;
            string rows = $"{count:N0} {(split == splits[0] ? "training" : "held-out")} rows";
            if (split.Rows.Usable == 0) throw RowWeights.AllZero(target, $"{rows} of {table.Name}");
            double effective = Math.Pow(split.Weights.Value, 2) / split.Squares.Value;
            if (effective < Math.Min(FewRows, SmallShare * split.Rows.Usable))
            {
                notices.Add(NoticeCode.UnevenWeights,
                    $"the weights in '{target.WeightColumn}' are so uneven that the {rows} count like {effective:F0}: correct or cap the "
                    + "largest ones");
            }
        }
    }

    /// <summary>Returns the mean of a split's weights above 0.</summary>
    public double AverageWeight(RowRole role) => splits[(int)role].Weights.Value / splits[(int)role].Rows.Usable;

    /// <summary>Returns the weighted share of each class in the training rows, or their weighted mean target.</summary>
    public double[] AverageOutcomes() => Array.ConvertAll(outcomes, sum => sum.Value / splits[0].Weights.Value);

    private sealed class SplitSums
    {
        /// <summary>A row with a weight of 0 counts as skipped.</summary>
        public RowCount Rows { get; } = new();

        public ExactSum Weights { get; } = new();

        public ExactSum Squares { get; } = new();

        public IMergeable[] Parts => [Rows, Weights, Squares];

        public void Add(double weight)
        {
            int usable = weight > 0 ? 1 : 0;
            Rows.Add(usable, skipped: 1 - usable);
            Weights.Add(weight);
            Squares.Add(weight * weight);
        }
    }
}
