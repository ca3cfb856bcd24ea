namespace Skein.Workloads.Scheduling;

/// <summary>Copies rows that all ranks have divided to teams, each of which then has them as a job of its size would.</summary>
internal static class TeamRows
{
    // Bounds the buffers of one exchange.
    private const int RoundBytes = 8 << 20;

    /// <summary>Copies divided rows to the first teams. Collective.</summary>
    /// <returns>The rows in memory, which the caller disposes; null on a rank outside those teams.</returns>
    public static Dataset<(Tensor Features, Tensor Labels)>? CopyTo(
        this Dataset<(Tensor Features, Tensor Labels)> rows, FitTeams teams, int teamCount)
    {
        using var scope = NewDisposeScope();
        ReadingGroup peers = SharedReading.Of(teams.Everyone);
        var division = RowPartition.Even(rows.Count, peers.Rank % teams.Size, teams.Size);
        int receivers = teamCount * teams.Size;
        var wanted = new (int First, int Count)[peers.Size];
        for (int rank = 0; rank < receivers; rank++) wanted[rank] = division.RangeOf(rank % teams.Size);

        (Tensor features, Tensor labels) = rows.Collect([0], peers);
        int held = wanted[peers.Rank].Count;
        Tensor[] copies = [empty([held, .. features.shape[1..]], features.dtype), empty([held, .. labels.shape[1..]], labels.dtype)];
        int roundRows = Math.Max(1, RoundBytes / teamCount / features.bytes.Length);
        int longest = Enumerable.Range(0, peers.Size).Max(rank => rows.RowPartition!.RangeOf(rank).Count);
        for (int done = 0; done < longest; done += roundRows) CopyRound(rows, peers, wanted, (done, roundRows), copies);

        if (peers.Rank >= receivers) return null;
        InMemoryDataset? own = held == 0 ? null : new(copies[0], copies[1]) { Checksum = rows.Checksum, Order = rows.Shuffle };
        Dataset<(Tensor Features, Tensor Labels)> copy = teams.Size == 1
            ? own!
            : new PartitionedDataset<(Tensor, Tensor)>(own, division) { Checksum = rows.Checksum, Order = rows.Shuffle };
        copy.PreprocessingDigest = rows.PreprocessingDigest;
        return copy;
    }

    /// <summary>Returns the splits of the first team; null on the other ranks. The copies are added to a list. Collective.</summary>
    public static TrainingData? CopyToFirst(this TrainingData data, FitTeams teams, List<IDisposable> copies)
    {
        // One dataset may serve as several splits.
        Dictionary<object, Dataset<(Tensor Features, Tensor Labels)>?> known = [];
        var train = Copy(data.Train);
        var test = Copy(data.Test);
        var validation = data.Validation is { } heldOut ? heldOut with { Data = Copy(heldOut.Data)! } : null;
        return teams.IsFirst ? data with { Train = train!, Test = test!, Validation = validation } : null;

        Dataset<(Tensor Features, Tensor Labels)>? Copy(Dataset<(Tensor Features, Tensor Labels)> rows)
        {
            if (rows.RowPartition is null) return rows;
            if (known.TryGetValue(rows, out var earlier)) return earlier;
            var copy = rows.CopyTo(teams, teamCount: 1);
            if (copy is IDisposable owned) copies.Add(owned);
            return known[rows] = copy;
        }
    }

    // Every rank sends the same stretch of its own rows, given by an offset and a length, to the ranks that want them.
    private static void CopyRound(
        Dataset<(Tensor Features, Tensor Labels)> rows, ReadingGroup peers, (int First, int Count)[] wanted, (int First, int Count) stretch,
        Tensor[] copies)
    {
        using var scope = NewDisposeScope();
        (int First, int Count) own = FindSent(peers.Rank);
        Tensor[] parts = copies;
        if (own.Count > 0)
        {
            (Tensor features, Tensor labels) = rows.Gather([.. Enumerable.Range(own.First, own.Count)], CPU);
            parts = [features.contiguous(), labels.contiguous()];
        }

        foreach ((Tensor part, Tensor copy) in parts.Zip(copies))
        {
            byte[][] received = peers.Exchange(Array.ConvertAll(wanted, range => ViewOverlap(part, own, range).ToArray()));
            for (int sender = 0; sender < peers.Size; sender++)
            {
                received[sender].CopyTo(ViewOverlap(copy, wanted[peers.Rank], FindSent(sender)));
            }
        }

        (int First, int Count) FindSent(int rank)
        {
            (int first, int count) = rows.RowPartition!.RangeOf(rank);
            return (first + stretch.First, Math.Clamp(count - stretch.First, 0, stretch.Count));
        }
    }

    // Returns the memory of those rows of a tensor, which holds one range, that are in another range too.
    private static Span<byte> ViewOverlap(Tensor values, (int First, int Count) held, (int First, int Count) other)
    {
        int start = Math.Max(held.First, other.First);
        int end = Math.Min(held.First + held.Count, other.First + other.Count);
        return start < end ? values.narrow(0, start - held.First, end - start).bytes : [];
    }
}
