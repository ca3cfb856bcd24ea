using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>The samples that must stay on one side of a split, in the form that <see cref="HoldOut.Roles"/> takes.</summary>
/// <remarks>
/// <para>Images are copies if their pixels are equal at the model's size, or in a streamed set if their files are identical. The views of
/// one sample of a shard, such as <c>7.left.png</c> and <c>7.right.png</c>, stay together, as do Roboflow's versions of a photo in
/// detection. A fine-tune's examples are copies if their tokens are equal, and passages of text if they differ only in whitespace.</para>
/// <para>Groups that share a copy stay together. If that would join too many groups, other data than tables leaves the copies out of
/// training.</para>
/// </remarks>
/// <param name="Related">Keeps copies together, and the views of one object.</param>
/// <param name="Grouped">Also keeps the declared groups together; null if there are none.</param>
/// <param name="Copies">The number of samples that are copies of an earlier one.</param>
/// <param name="JoinsCopies">False if the units ignore the copies, because those would chain most samples together.</param>
internal sealed record SampleUnits(RowKeys Related, RowKeys? Grouped, long Copies, bool JoinsCopies)
{
    /// <summary>Finds the units. Collective.</summary>
    public static SampleUnits Find(SampleKeys samples, SplitRequest request)
    {
        ReadingGroup ranks = request.Ranks;
        long[] starts = ranks.Starts(samples.Count);
        var copies = Duplicates.Find(ranks, samples.Contents, maxCopies: long.MaxValue);
        long views = ranks.Total(samples.Origins?.Count(static origin => origin != CellKeys.Missing) ?? 0);
        bool joinsCopies = true;
        int[]? units = views > 0 ? JoinCopies(samples.Origins ?? new ulong[samples.Count]) : copies.FirstRows;
        var related = new RowKeys(samples.Labels, units) { Group = ranks, IsLarge = starts[^1] > TablePlan.SmallTableRows };
        if (request.GroupColumn is null) return new(related, Grouped: null, copies.Repeated, joinsCopies);

        ulong[] groups = [.. samples.Groups.Select((group, at) => group == CellKeys.Missing ? samples.Origins?[at] ?? group : group)];
        RowKeys grouped = related with { Units = JoinCopies(groups), HasGroups = true };
        return new(related, grouped, copies.Repeated, joinsCopies);

        int[] JoinCopies(ulong[] names)
        {
            int[] named = DeclaredGroups.Number(names, (int)starts[ranks.Rank]);
            if (copies.FirstRows is null) return named;
            int[]? joined = Duplicates.JoinGroups(ranks, names, named, copies.FirstRows);
            joinsCopies &= joined is not null;
            return joined ?? named;
        }
    }
}
