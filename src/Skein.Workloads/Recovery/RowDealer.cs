using System.Buffers;

namespace Skein.Workloads.Recovery;

/// <summary>
/// Mixes a divided table by a <see cref="RowDeal"/>. A row travels once, and again only if new shares give it to another rank. The ranges
/// stay, for scoring and for elastic recovery.
/// </summary>
/// <remarks>
/// Sending each batch's rows instead would keep the ranks' counts equal in every step, but a table's rows can outweigh its gradients.
/// </remarks>
/// <param name="rows">The divided data, for which <see cref="RowLoans.CanMove"/> holds.</param>
/// <param name="peers">Its owners.</param>
/// <param name="folder">The folder for the dealt rows.</param>
internal sealed class RowDealer(Dataset<(Tensor Features, Tensor Labels)> rows, ReadingGroup peers, string folder) : IDisposable
{
    private readonly TensorRows source = new(rows);
    private DealtRows? current;
    private int rowBytes;

    /// <summary>The bytes that a rank sends in one exchange. Tests lower it.</summary>
    public int RoundBytes { get; init; } = 4 << 20;

    /// <summary>Deals the rows. The previous result must no longer be read. Collective.</summary>
    /// <returns>The data to train on; null, with the previous result intact, if a rank has no room.</returns>
    public Dataset<(Tensor Features, Tensor Labels)>? Deal(BatchPartition shares)
    {
        var deal = new RowDeal(shares);
        rowBytes = source.MeasureRow();
        RowSpan[] slots = [new(0, deal.CountBefore(rows.Count, peers.Rank))];
        BorrowedRows? store = BorrowedRows.Reserve(slots, rowBytes, folder, peers, ReportNoRoom);
        if (store is null) return null;

        DealtRows? previous = current;
        using (previous?.Store)
        {
            current = new DealtRows(rows, deal, store);
            Transfer(previous, current);
        }

        return current;
    }

    public void Dispose() => current?.Store.Dispose();

    private void ReportNoRoom(string problem)
    {
        if (current is not null) RowLoans.ReportNoRoom(problem);
        else NoticeLog.Raise(NoticeCode.UnmixedRows, $"the workers' rows are not mixed, which harms a sorted table, because {problem}");
    }

    private void Transfer(DealtRows? previous, DealtRows next)
    {
        RowSpan[] ranges = [.. Enumerable.Range(0, peers.Size).Select(rows.RowPartition!.RangeOf)];
        int longest = ranges.Max(static range => range.Count);
        int roundRows = Math.Max(1, RoundBytes / rowBytes);
        for (int done = 0; done < longest; done += roundRows)
        {
            RowSpan[] due = Array.ConvertAll(ranges, range => new RowSpan(range.First + done, Math.Min(roundRows, range.Count - done)));
            byte[][] received = peers.Exchange(Pack(due[peers.Rank], previous?.Deal, next.Deal));
            for (int from = 0; from < peers.Size; from++) Store(due[from], received[from], previous, next);
        }
    }

    /// <summary>Returns, for each rank, those of some owned rows that it gets and does not have yet.</summary>
    private byte[][] Pack(RowSpan owned, RowDeal? previous, RowDeal next)
    {
        ArrayBufferWriter<byte>[] parts = [.. Enumerable.Range(0, peers.Size).Select(static _ => new ArrayBufferWriter<byte>())];
        byte[] bytes = owned.Count > 0 ? source.ReadRows([.. Enumerable.Range(owned.First, owned.Count)]) : [];
        for (int row = owned.First; row < owned.End; row++)
        {
            int rank = next.FindRank(row);
            if (previous?.FindRank(row) != rank) parts[rank].Write(bytes.AsSpan((row - owned.First) * rowBytes, rowBytes));
        }

        return Array.ConvertAll(parts, static part => part.WrittenSpan.ToArray());
    }

    /// <summary>Stores this rank's rows of a span, which are either received or kept.</summary>
    private void Store(RowSpan span, ReadOnlySpan<byte> received, DealtRows? previous, DealtRows next)
    {
        int firstSlot = next.FindSlot(span.First);
        int count = next.FindSlot(span.End) - firstSlot;
        if (count <= 0) return;
        var bytes = new byte[count * rowBytes];
        for (int row = span.First; row < span.End; row++)
        {
            if (!next.Holds(row)) continue;
            Span<byte> target = bytes.AsSpan((next.FindSlot(row) - firstSlot) * rowBytes, rowBytes);
            if (previous?.Holds(row) == true)
            {
                previous.Store.Read(previous.FindSlot(row), target);
                continue;
            }

            received[..rowBytes].CopyTo(target);
            received = received[rowBytes..];
        }

        next.Store.Write(firstSlot, bytes);
    }

    private sealed class DealtRows(Dataset<(Tensor Features, Tensor Labels)> all, RowDeal deal, BorrowedRows store)
        : Dataset<(Tensor Features, Tensor Labels)>
    {
        private readonly TensorRows collator = new(all);
        private readonly int rank = all.RowPartition!.Rank;

        public RowDeal Deal => deal;

        /// <summary>This rank's rows, in consecutive slots.</summary>
        public BorrowedRows Store => store;

        public override int Count => all.Count;

        internal override RowPartition? RowPartition { get; } = all.RowPartition;

        public bool Holds(int row) => deal.FindRank(row) == rank;

        public int FindSlot(int row) => deal.CountBefore(row, rank);

        public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
        {
            // The sample of a dummy pass comes from the rank's range.
            if (samples is [long only] && !Holds((int)only)) return all.Gather(samples, device);
            var slots = new long[samples.Length];
            for (int i = 0; i < slots.Length; i++) slots[i] = FindSlot((int)samples[i]);
            return collator.Gather(slots, store, device);
        }

        internal override int KeepLocal(Span<long> samples)
        {
            int count = 0;
            foreach (long sample in samples)
            {
                if (Holds((int)sample)) samples[count++] = sample;
            }

            return count;
        }
    }
}
