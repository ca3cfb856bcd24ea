using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Training.LibTorch;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Language;

/// <summary>Full windows of a text as tokens [n, context], with the same windows one token further as labels. Both are int64.</summary>
internal sealed class WindowDataset(CorpusSplit split) : TokenDataset(split)
{
    internal override bool IsInMemory => !Split.IsLarge;

    internal override bool MayBeRandom => false;

    /// <summary>Loads consecutive windows into memory. Features and labels are views of the same tokens.</summary>
    public static InMemoryDataset Load(CorpusSplit windows)
    {
        using var scope = NewDisposeScope();
        int context = windows.Longest - 1;
        var tokens = new long[((long)windows.Count * context) + 1];
        for (int window = 0; window < windows.Count; window++) Read(windows, window, tokens.AsSpan(window * context));
        Tensor stream = tensor(tokens);
        return new(stream[..^1].view(-1, context), stream[1..].view(-1, context));
    }

    /// <summary>Returns the <see cref="SampleChecksum"/> of undivided windows, as in stored checkpoints. Collective.</summary>
    public static uint ComputeChecksum(CorpusSplit windows, ReadingGroup group)
    {
        int context = windows.Longest - 1;
        int stride = (int)SampleChecksum.ChooseStride((long)windows.Count * context * sizeof(long));
        (int first, int count) = RowPartition.Even(((windows.Count - 1) / stride) + 1, group.Rank, group.Size).RangeOf(group.Rank);
        var tokens = new long[context + 1];
        uint features = 0, labels = 0;
        for (int row = first; row < first + count; row++)
        {
            Read(windows, (long)row * stride, tokens);
            features = Crc32C.Of(MemoryMarshal.AsBytes(tokens.AsSpan(..^1)), features);
            labels = Crc32C.Of(MemoryMarshal.AsBytes(tokens.AsSpan(1..)), labels);
        }

        long bytes = (long)count * context * sizeof(long);
        features = CorpusSplit.JoinChecksums(group, features, bytes);
        labels = CorpusSplit.JoinChecksums(group, labels, bytes);
        return Crc32C.Join(features, labels, group.Total(bytes));
    }

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        int length = Split.Longest;
        var tokens = new long[samples.Length * length];
        for (int row = 0; row < samples.Length; row++) Read(Split, samples[row], tokens.AsSpan(row * length));
        using Tensor windows = tensor(tokens, [samples.Length, length]);
        return (Upload(start: 0), Upload(start: 1));

        // In the caller's dispose scope, so that the loss can count the labels in their pinned copy without waiting for a GPU.
        Tensor Upload(int start)
        {
            using Tensor shifted = windows.narrow(1, start, length - 1);
            using Tensor dense = shifted.clone();
            return PinnedMemory.Upload(dense, device);
        }
    }

    protected override EpochOrder? ShuffleSmall(long seed, int epoch) => null;

    private static void Read(CorpusSplit windows, long window, Span<long> tokens)
    {
        int[] values = windows.Corpus.Read(windows.RangesOf(window)[0]);
        for (int at = 0; at < values.Length; at++) tokens[at] = values[at];
    }
}
