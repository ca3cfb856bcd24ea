using System.Collections;
using System.Numerics;
using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.FineTuning;

/// <summary>Two or more tokens, of which each but the first is predicted from those before it.</summary>
/// <param name="Tokens">The token ids.</param>
/// <param name="IsLearned">Which tokens count in the loss; null for all.</param>
internal sealed record TokenSequence(int[] Tokens, BitArray? IsLearned)
{
    /// <summary>The number of tokens that the model reads: all but the last.</summary>
    public int Inputs => Tokens.Length - 1;

    public int LearnedTokens => Enumerable.Range(1, Math.Max(0, Tokens.Length - 1)).Count(at => IsLearned?[at] ?? true);
}

/// <summary>
/// Sequences as batches of tokens [n, t] and next tokens [n, t], where -100 marks a position without a loss. Padding is on the right, which
/// causal attention never reads. Without a fixed length, t is that of the longest sample. A packed sample is a row of several sequences,
/// and its features [n, 2, t] are the tokens and their positions within their own sequence.
/// </summary>
internal sealed class SequenceDataset : Dataset<(Tensor Features, Tensor Labels)>
{
    private const long Ignored = -100;

    private readonly IReadOnlyList<TokenSequence>[] rows;
    private readonly int[] lengths;
    private readonly int? fixedLength;
    private readonly bool isPacked;

    /// <param name="sequences">The examples.</param>
    /// <param name="fixedLength">The length of every batch; null for that of its longest sample.</param>
    /// <param name="packedLength">The length of a packed row; null for one sequence in each.</param>
    public SequenceDataset(IReadOnlyList<TokenSequence> sequences, int? fixedLength, int? packedLength = null)
    {
        isPacked = packedLength is not null;
        rows = packedLength is { } room ? SequencePacking.Pack(sequences, room) : [.. sequences.Select(static one => new[] { one })];
        lengths = Array.ConvertAll(rows, static row => row.Sum(static sequence => sequence.Inputs));
        this.fixedLength = fixedLength is null ? null : packedLength ?? fixedLength;
        Checksum = ChecksumOf(rows.SelectMany(static row => row).SelectMany(static one => one.Tokens.Append(one.LearnedTokens)));
    }

    public override int Count => rows.Length;

    /// <summary>The mean number of tokens in a sample, without padding.</summary>
    public double MeanLength => lengths.Average();

    public static uint ChecksumOf(IEnumerable<int> values) =>
        values.Aggregate(0u, static (sum, value) => BitOperations.Crc32C(sum, (uint)value));

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        int length = fixedLength ?? 0, planes = isPacked ? 2 : 1;
        foreach (long sample in samples) length = Math.Max(length, lengths[sample]);
        long[] inputs = new long[samples.Length * planes * length], labels = new long[samples.Length * length];
        Array.Fill(labels, Ignored);
        for (int row = 0; row < samples.Length; row++)
        {
            int at = 0;
            foreach ((int[] tokens, BitArray? isLearned) in rows[samples[row]])
            {
                for (int next = 1; next < tokens.Length; next++, at++)
                {
                    inputs[(row * planes * length) + at] = tokens[next - 1];
                    if (isPacked) inputs[(((row * planes) + 1) * length) + at] = next - 1;
                    if (isLearned?[next] ?? true) labels[(row * length) + at] = tokens[next];
                }
            }
        }

        long[] shape = [samples.Length, length];
        Tensor ids = tensor(inputs, isPacked ? [samples.Length, planes, length] : shape);
        return (PinnedMemory.Upload(ids, device), PinnedMemory.Upload(tensor(labels, shape), device));
    }

    protected internal override EpochOrder Shuffle(long seed, int epoch) =>
        LengthGroups.Shuffle(Count, at => lengths[at], seed, epoch);
}
