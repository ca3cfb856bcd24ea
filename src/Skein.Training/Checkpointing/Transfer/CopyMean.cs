using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// Averages the per-rank copies of a state tensor, such as compression residuals, without gathering them on one rank. An instance describes
/// one tensor. Each rank sends about three times the size of a float32 copy.
/// </summary>
/// <remarks>
/// A <em>holder</em> is the rank that has a copy. A float64 running sum passes from holder to holder in the order of the copies. With the
/// holders [0, 0, 1, 0], rank 0 adds two copies, rank 1 adds the third, and rank 0 the fourth. The last holder divides the sum, and
/// broadcasts the mean. This takes up to one round trip per rank for every 64 MiB of state.
/// <para>
/// An all-reduce would add in another order than <see cref="Reshard"/>, which averages the copies of a checkpoint. A recovery from memory
/// would then have other bits than a resume from a checkpoint.
/// </para>
/// <para>A worker that must save alone between a recovery and the next step saves the mean.</para>
/// </remarks>
/// <param name="Count">The number of elements.</param>
/// <param name="Type">The dtype.</param>
/// <param name="Holders">The rank that has each copy.</param>
/// <param name="Read">
/// Returns a flattened copy that this rank holds, given its position in <paramref name="Holders"/>. The result is disposed.
/// </param>
internal sealed record CopyMean(long Count, ScalarType Type, IReadOnlyList<int> Holders, Func<int, Tensor> Read)
{
    private const int PieceElements = StateMessages.PieceBytes / sizeof(double);

    /// <summary>
    /// Returns each tensor's flattened mean, which the caller owns. The means have values only on the ranks that
    /// <paramref name="needsMean"/> selects, by default all. Collective.
    /// </summary>
    public static List<Tensor> Compute(ProcessGroup group, IEnumerable<CopyMean> tensors, Func<int, bool>? needsMean = null)
    {
        List<Tensor> means = [];
        List<CopyMean> batch = [];
        long bytes = 0;
        foreach (CopyMean tensor in tensors)
        {
            batch.Add(tensor);
            bytes += tensor.Count * tensor.Type.ElementSize();
            if (bytes < PeriodicBarrier.IntervalBytes) continue;
            means.AddRange(ComputeBatch(group, batch, needsMean));
            // A rank that ran ahead would fill the memory of the next, and then wait for longer than the timeout.
            group.Barrier();
            batch.Clear();
            bytes = 0;
        }

        return [.. means, .. ComputeBatch(group, batch, needsMean)];
    }

    private static Tensor[] ComputeBatch(ProcessGroup group, List<CopyMean> batch, Func<int, bool>? needsMean)
    {
        Tensor[] means = [.. batch.Select(static tensor => StateMemory.Empty([tensor.Count], tensor.Type))];
        List<CollectiveHandle> sends = [];
        List<Tensor> sums = [];
        // A run is a series of consecutive copies on this rank, and each tensor's messages have a channel of their own. A rank may have the
        // first copy and the last, so the runs are ordered by position: it starts all sums before it waits for one to come back.
        IEnumerable<(int Channel, int First)> runs = batch
            .SelectMany((tensor, channel) => tensor.ListRunStarts(group.Rank).Select(first => (Channel: channel, First: first)))
            .OrderBy(static run => run.First);
        foreach ((int channel, int first) in runs)
        {
            CopyMean tensor = batch[channel];
            Tensor sum = StateMemory.Empty([tensor.Count], float64).zero_();
            sums.Add(sum);
            int next = tensor.AddCopies(group, sum, first, channel + 1, sends);
            if (next == tensor.Holders.Count) means[channel].copy_(Reshard.DivideSum(sum, next, tensor.Type));
        }

        foreach (CollectiveHandle send in sends) send.Wait();
        foreach (Tensor sum in sums) sum.Dispose();
        foreach ((CopyMean item, Tensor mean) in batch.Zip(means)) StateMessages.RingBroadcast(group, mean, item.Holders[^1], needsMean);
        return means;
    }

    /// <summary>Lists the positions at which the sum reaches a rank: the start of each run of consecutive copies that it holds.</summary>
    private IEnumerable<int> ListRunStarts(int rank) => Enumerable.Range(0, Holders.Count)
        .Where(position => Holders[position] == rank && (position == 0 || Holders[position - 1] != rank));

    /// <summary>Receives the sum, adds this rank's consecutive copies, and passes it on. Returns the next copy's position.</summary>
    private int AddCopies(ProcessGroup group, Tensor sum, int first, int channel, List<CollectiveHandle> sends)
    {
        int successor = Holders.Skip(first).FirstOrDefault(holder => holder != group.Rank, -1);
        if (successor >= 0) group.PrepareToSend(successor);
        int position = first;
        for (; position < Holders.Count && Holders[position] == group.Rank; position++)
        {
            using DisposeScope scope = NewDisposeScope();
            using Tensor copy = Read(position);
            bool receives = position == first && first > 0;
            bool passesOn = position + 1 < Holders.Count && Holders[position + 1] != group.Rank;
            for (long start = 0; start < Count; start += PieceElements)
            {
                long length = Math.Min(PieceElements, Count - start);
                Tensor piece = sum.narrow(0, start, length);
                if (receives) StateMessages.Relay(piece, new(group, Holders[first - 1]), null, channel);
                piece.add_(copy.narrow(0, start, length));
                if (passesOn) sends.AddRange(StateMessages.BeginSend(piece, new(group, successor), channel));
            }
        }

        return position;
    }
}
