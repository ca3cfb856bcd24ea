namespace Skein.Jobs.Records.Mapping;

/// <summary>The collective calls with which ranks prepare a map.</summary>
internal static class MapRanks
{
    public static T RunOnFirst<T>(this ReadingGroup ranks, Func<T> work) => ranks.Run(() => ranks.Rank == 0 ? work() : default)[0]!;

    /// <summary>Joins the lazy results of all ranks. A cancelled rank still answers, so that no other takes it for lost.</summary>
    public static T[] Collect<T>(this ReadingGroup ranks, IEnumerable<T> local, CancellationToken cancellationToken)
    {
        T[]?[] shares = ranks.Run(() =>
        {
            try
            {
                return local.ToArray();
            }
            catch (OperationCanceledException)
            {
                return null;
            }
        });
        return [.. shares.SelectMany(share => share ?? throw new OperationCanceledException(cancellationToken))];
    }
}
