using Skein.Core.Numerics;

namespace Skein.Jobs.Federated.Data;

/// <summary>The held-out rows on which a simulation calibrates and scores each client's personal model.</summary>
/// <param name="Validation">Each client's validation rows; null for none.</param>
/// <param name="Test">Each client's test rows.</param>
internal sealed record HeldOutOwners(IReadOnlyList<IReadOnlyList<int>>? Validation, IReadOnlyList<IReadOnlyList<int>> Test)
{
    /// <summary>Gives every held-out sample to one client, so that the clients' shares are those of the training samples.</summary>
    /// <param name="side">The held-out samples.</param>
    /// <param name="named">The samples that name each client, and stay with it; null for none.</param>
    /// <param name="clients">Each client's training rows.</param>
    /// <param name="classes">The class of each training row, if the partition follows the classes; otherwise null.</param>
    /// <returns>Each client's rows in the encoded side.</returns>
    public static IReadOnlyList<IReadOnlyList<int>> Assign(
        Selection side, IReadOnlyList<IReadOnlyList<int>>? named, IReadOnlyList<IReadOnlyList<int>> clients, double[]? classes)
    {
        (int Row, int Client)[] trained = [.. clients.SelectMany(static (rows, client) => rows.Select(row => (row, client)))];
        ILookup<double, int> byClass = trained.ToLookup(one => classes?[one.Row] ?? 0, static one => one.Client);
        List<int>[] assigned = [.. clients.Select((_, client) => new List<int>(named?[client] ?? []))];
        int[] unnamed = [.. Enumerable.Range(0, side.Rows.Length).Except(assigned.SelectMany(static places => places))];

        // A file may be sorted by site or by time.
        new SplitMix64(0, stream: 0).Shuffle(unnamed.AsSpan());
        foreach (IGrouping<double, int> alike in unnamed.GroupBy(place => classes is null ? 0 : side.Samples.Targets[side.Rows[place]]))
        {
            int[] owners = [.. byClass.Contains(alike.Key) ? byClass[alike.Key] : Enumerable.Range(0, clients.Count)];
            double step = (double)owners.Length / alike.Count();
            foreach ((int index, int place) in alike.Index()) assigned[owners[(int)((index + 0.5) * step)]].Add(place);
        }

        return side.Expand(assigned);
    }
}
