using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Tables.Recovery;

/// <summary>
/// Rebuilds the cached rows that some ranks lack, as after a host was replaced. The surviving parts have the fitted preprocessing and the
/// split, so only the rows that no cache has are read and encoded.
/// </summary>
/// <remarks>
/// A restarted job reuses the cached rows only if it has the same number of workers. On a replaced host, the data files must have the same
/// paths and modification times as on the old one, as files in a bucket or a shared folder do.
/// Rows are reused only up to 200 million, and not with <c>--local-data</c> or <c>--window</c>, nor if two hosts with consecutive ranks
/// fail together. To continue an interrupted preparation, a resumed job needs each worker's cache. A forecast's series and a
/// recommender's interactions are reused up to 2 GiB per shard, 16 GiB in all, and 128 MiB of item names. Otherwise the data is prepared
/// again.
/// </remarks>
/// <param name="cache">This rank's cache.</param>
/// <param name="keyOf">Returns the key of a rank's part.</param>
/// <param name="fit">Has the keys of this rank's part, if an interruption left that unfinished.</param>
/// <param name="streaming">Has the ranks.</param>
internal sealed class RowRepair(DataCache cache, Func<int, string> keyOf, CachedFit fit, TableStreaming streaming)
{
    private ReadingGroup Group => streaming.Group;

    /// <summary>Returns this rank's part; null if too much is lost, or if the rows fit into memory. Collective.</summary>
    /// <param name="lacksPart">Whether each rank lacks its part.</param>
    /// <param name="open">Opens the job's files.</param>
    /// <param name="fits">Returns whether all ranks have the memory for their rows. Collective.</param>
    /// <exception cref="InvalidDataException">A rank has other files.</exception>
    /// <exception cref="IOException">The cache has no room.</exception>
    public RowFile? Run(bool[] lacksPart, Func<OpenedTables> open, Func<long, bool> fits)
    {
        int part = ChoosePart(lacksPart);
        RowFile? file = RowFile.Find(cache, keyOf(part));
        using var kept = new KeptRows();
        try
        {
            if (file is not null)
            {
                IEnumerable<StreamedRows> rows = Enumerable.Range(0, file.Source.Splits.Length).Select(file.Split);
                kept.Keep(file.Source, file.Checksum, [.. rows], file.ReadSpareKeys());
            }
            else kept.KeepKeys(fit.ReadKeys());

            RowSource? source = kept.Recover(streaming, open);
            if (source is null) return null;
            // Such a job must run on a host without a usable cache too.
            bool needsNoCache = fits(source.Bytes);
            if (needsNoCache) return null;
            RowFile repaired = RowFile.Write(cache, keyOf(Group.Rank), source, streaming, isReserved: false, isKept: true);
            fit.Delete();
            return repaired;
        }
        catch (Exception error) when (error is InvalidDataException or FileNotFoundException)
        {
            if (!kept.HasFailed) throw;
            // The files give other rows now, so the surviving parts must not be mixed with new ones.
            file?.Delete();
            fit.Delete();
            return null;
        }
        finally
        {
            file?.Close();
        }
    }

    /// <summary>Returns the rank whose part this one serves. The surviving hosts may have got other ranks. Collective.</summary>
    private int ChoosePart(bool[] lacksPart)
    {
        int[] local = lacksPart[Group.Rank] ? [.. Enumerable.Range(0, Group.Size).Where(part => lacksPart[part] && CanServe(part))] : [];
        int[][] offers = Group.Gather(local);
        HashSet<int> served = [];
        foreach (int[] earlier in offers[..Group.Rank]) served.Add(earlier.Except(served).FirstOrDefault(-1));
        return local.Except(served).FirstOrDefault(Group.Rank);
    }

    // A part cannot be evicted while it is served, so the host's new parts must fit beside its old ones.
    private bool CanServe(int part)
    {
        using FileStream? file = cache.Find(keyOf(part));
        return file is not null && 2 * streaming.LocalWorkers * file.Length < cache.MeasureCapacity();
    }
}
