using System.Text;
using Skein.Core.Units;

namespace Skein.Workloads.Trees;

/// <summary>
/// Ends boosting before the trees outgrow a checkpoint, so that the rounds so far are kept. Their size is known only once they are grown.
/// </summary>
internal sealed class TreeSizeLimit
{
    // The options and the progress of a state, and each feature's range.
    private const int FixedBytes = 4096, RangeBytes = 64;

    private readonly long limit;
    private readonly bool reports;
    private long bytes;

    /// <param name="model">Has the trees so far.</param>
    /// <param name="reports">Whether this rank tells the user.</param>
    /// <exception cref="InvalidDataException">The trees so far exceed the limit.</exception>
    public TreeSizeLimit(TreeModel model, bool reports)
    {
        this.reports = reports;
        limit = Math.Min(ModelSizes.Current.LargestModel, ModelSizes.Current.LargestState - CountBytesBesideTrees(model));
        bytes = TreeSizes.CountTextBytes(model.Content.Trees);
        if (bytes <= limit) return;
        throw new InvalidDataException(
            $"the trees of --init-from take {Quantity.FormatBytes(bytes)}, but a checkpoint holds at most {Quantity.FormatBytes(limit)}: "
            + "start from a smaller model, or remove the option");
    }

    /// <summary>Tells the user if a model that can grow to this size may reach the limit, or that of ONNX.</summary>
    public void Announce(TreeSizes max)
    {
        const string Remedy = "lower --trees or --tree-option num_leaves";
        if (!reports) return;
        if (max.TextBytes > limit)
        {
            NoticeLog.Raise(NoticeCode.SizeLimit,
                $"the trees can take {Quantity.FormatBytes(max.TextBytes)}, but training ends at {Quantity.FormatBytes(limit)}, the limit "
                + $"of a checkpoint: {Remedy}");
        }

        if (ExportLimit.CheckBound(max.OnnxBytes, "its trees", Remedy) is { } note) NoticeLog.Raise(note);
    }

    /// <summary>Counts a round's trees, unless they exceed the limit. Returns whether they fit.</summary>
    public bool TryAdd(IEnumerable<Tree> round)
    {
        long total = bytes + TreeSizes.CountTextBytes(round);
        if (total <= limit)
        {
            bytes = total;
            return true;
        }

        if (reports)
        {
            NoticeLog.Raise(NoticeCode.StoppedAtSizeLimit,
                $"boosting has ended early, because another round would take the trees beyond {Quantity.FormatBytes(limit)}, the limit of "
                + "a checkpoint: smaller trees or a higher learning rate (--tree-option) need less");
        }

        return false;
    }

    // The categories are listed by name, and again by number once the first round has given the features' ranges.
    private static long CountBytesBesideTrees(TreeModel model)
    {
        IEnumerable<string> names = new TreeText(model.Content.Objective, []).Format(model.Features, model.Scores);
        long nameBytes = names.Sum(static piece => (long)Encoding.UTF8.GetByteCount(piece));
        long numberBytes = model.Features.All.Sum(static feature => RangeBytes + CountNumberBytes(feature.Values.Count));
        return FixedBytes + nameBytes + numberBytes;

        static long CountNumberBytes(int categories) => (long)categories * $"{categories}:".Length;
    }
}
