using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Collectives;

namespace Skein.Workloads.Tasks;

/// <summary>Lets the ranks of a job divide the preparation and the scoring of the user's data.</summary>
internal sealed class SharedReading(ProcessGroup group) : ReadingGroup(group.Rank, group.WorldSize)
{
    // Bounds the buffers of an exchange, whatever its size.
    private const int RoundBytes = 16 << 20;

    // Most gathered values are counts and flags. They travel in a slot with their length, which saves a second collective.
    private const int SlotBytes = 64;
    private const int InlineBytes = SlotBytes - sizeof(int);

    public static ReadingGroup Of(ProcessGroup? group) => group is { WorldSize: > 1 } ? new SharedReading(group) : Alone;

    public override T[] AllGather<T>(T value) =>
        Array.ConvertAll(Gather(JsonSerializer.SerializeToUtf8Bytes(value)), static json => JsonSerializer.Deserialize<T>(json)!);

    internal override void Sum(long[] values)
    {
        if (values.Length > 0) group.AllReduce(values.AsSpan());
    }

    internal override byte[] ConcatBytes(ReadOnlySpan<byte> own) => GatherBytes(own).All;

    internal override T[][] Gather<T>(T[] own)
    {
        (byte[] all, int[] lengths) = GatherBytes(MemoryMarshal.AsBytes(own.AsSpan()));
        return Cut<T>(MemoryMarshal.Cast<byte, T>(all), Array.ConvertAll(lengths, static bytes => bytes / Unsafe.SizeOf<T>()));
    }

    internal override T[][] Exchange<T>(T[][] toRank)
    {
        // A rank's own array is not copied.
        (int[] lengths, int longest) = ExchangeLengths([.. toRank.Select((values, rank) => rank == Rank ? 0 : values.Length)]);
        T[][] fromRank = [.. toRank.Select((own, rank) => rank == Rank ? own : new T[lengths[rank]])];
        int step = Math.Min(longest, Math.Max(1, RoundBytes / Size / Unsafe.SizeOf<T>()));
        byte[] input = new byte[step * Size * Unsafe.SizeOf<T>()], output = new byte[input.Length];
        int[] sent = new int[Size], received = new int[Size];
        for (long start = 0; start < longest; start += step)
        {
            for (int rank = 0, at = 0; rank < Size; at += sent[rank++])
            {
                (sent[rank], received[rank]) = (Piece(toRank, rank, start).Length, Piece(fromRank, rank, start).Length);
                Piece(toRank, rank, start).CopyTo(input.AsSpan(at));
            }

            group.AllToAll<byte>(input.AsSpan(0, sent.Sum()), output.AsSpan(0, received.Sum()), sent, received);
            for (int rank = 0, at = 0; rank < Size; at += received[rank++])
            {
                output.AsSpan(at, received[rank]).CopyTo(Piece(fromRank, rank, start));
            }
        }

        return fromRank;

        Span<byte> Piece(T[][] arrays, int rank, long start) => rank == Rank || start >= arrays[rank].Length
            ? []
            : MemoryMarshal.AsBytes(arrays[rank].AsSpan((int)start, Math.Min(step, arrays[rank].Length - (int)start)));
    }

    /// <summary>Returns the bytes of all ranks in order, and how many each gave.</summary>
    private (byte[] All, int[] Lengths) GatherBytes(ReadOnlySpan<byte> local)
    {
        var slot = new byte[SlotBytes];
        MemoryMarshal.Write(slot.AsSpan(InlineBytes), local.Length);
        if (local.Length <= InlineBytes) local.CopyTo(slot);
        var slots = new byte[Size * SlotBytes];
        group.AllGather<byte>(slot, slots);

        var lengths = new int[Size];
        for (int rank = 0; rank < Size; rank++) lengths[rank] = BitConverter.ToInt32(slots, (rank * SlotBytes) + InlineBytes);
        var all = new byte[lengths.Sum()];
        if (lengths.Max() > InlineBytes)
        {
            group.AllGather(local, all.AsSpan(), lengths);
            return (all, lengths);
        }

        for (int rank = 0, at = 0; rank < Size; at += lengths[rank++]) Array.Copy(slots, rank * SlotBytes, all, at, lengths[rank]);
        return (all, lengths);
    }

    /// <summary>Returns the length that each rank will send to this one, and the longest between any two ranks.</summary>
    private (int[] Lengths, int Longest) ExchangeLengths(int[] toRank)
    {
        int ownLongest = toRank.Max();
        var sent = new int[2 * Size];
        for (int rank = 0; rank < Size; rank++)
        {
            sent[2 * rank] = toRank[rank];
            sent[(2 * rank) + 1] = ownLongest;
        }

        var received = new int[sent.Length];
        group.AllToAll<int>(sent, received);
        var lengths = new int[Size];
        for (int rank = 0; rank < Size; rank++) lengths[rank] = received[2 * rank];
        return (lengths, received.Max());
    }

    // One rank may have to read a whole compressed file. Its heartbeats keep the others from timing out, unless it dies or freezes.
    private protected override void WaitForAll(Action work)
    {
        using var done = new ManualResetEventSlim();
        Task heartbeats = Task.Factory.StartNew(Beat, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        try
        {
            work();
        }
        finally
        {
            done.Set();
            Task.WaitAny(heartbeats);
        }

        if (heartbeats.Exception is { } error) System.Runtime.ExceptionServices.ExceptionDispatchInfo.Throw(error.InnerException!);

        void Beat()
        {
            var interval = TimeSpan.FromSeconds(Math.Min(2, group.Timeout.TotalSeconds / 4));
            for (long[] busy = [1]; busy[0] > 0; Sum(busy)) busy[0] = done.Wait(interval) ? 0 : 1;
        }
    }
}
