using Skein.Federated.Server.FrontEnd;

namespace Skein.Federated.Server.Grains;

/// <summary>Collects the <see cref="BranchSum"/> of each silo at the end of a round.</summary>
internal static class BranchTotals
{
    /// <summary>The number of values in one message: 32 MB, where Orleans allows 100 MB.</summary>
    public const int PageValues = 4 << 20;

    /// <summary>Returns each silo's sum with the clients in it. A silo that is lost, or lacks an update, is left out.</summary>
    /// <param name="grains">The grain factory.</param>
    /// <param name="round">The round.</param>
    /// <param name="branches">The branch of each client whose update counts.</param>
    /// <param name="length">The number of trainable parameters.</param>
    public static async Task<(int[] Clients, long[] Total)[]> CollectAsync(
        IGrainFactory grains, int round, IEnumerable<KeyValuePair<int, Guid>> branches, int length)
    {
        IGrouping<Guid, int>[] groups = [.. branches.GroupBy(static one => one.Value, static one => one.Key)];
        long[]?[] totals = await Task.WhenAll(
            groups.Select(group => ReadAsync(grains.GetGrain<IBranchGrain>(group.Key), round, [.. group], length)));
        return [.. groups.Zip(totals).Where(static one => one.Second is not null).Select(static one => (one.First.ToArray(), one.Second!))];
    }

    private static async Task<long[]?> ReadAsync(IBranchGrain branch, int round, int[] clients, int length)
    {
        try
        {
            // The weight follows the values.
            if (length < PageValues) return await branch.SumAsync(round, clients, 0);
            var total = new long[length + 1];
            for (int start = 0; start < total.Length; start += PageValues)
            {
                if (await branch.SumAsync(round, clients, start) is not { } page) return null;
                page.CopyTo(total, start);
            }

            return total;
        }
        catch (Exception error) when (TrainingWatch.IsTakenOver(error))
        {
            return null;
        }
    }
}
