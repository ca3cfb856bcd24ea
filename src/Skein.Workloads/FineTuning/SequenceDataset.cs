using System.Collections;
using System.Numerics;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Workloads.FineTuning;

/// <summary>Two or more tokens, of which each but the first is predicted from those before it.</summary>
/// <param name="Tokens">The token ids.</param>
/// <param name="IsLearned">Which tokens count in the loss; null for all.</param>
internal sealed record TokenSequence(int[] Tokens, BitArray? IsLearned)
{
    public int LearnedTokens => Enumerable.Range(1, Math.Max(0, Tokens.Length - 1)).Count(at => IsLearned?[at] ?? true);
}

/// <summary>
/// Sequences as batches of tokens [n, t] and next tokens [n, t], where -100 marks a position without a loss. Padding is on the right, which
/// causal attention never reads. Without a fixed length, t is that of the longest sample.
/// </summary>
internal sealed class SequenceDataset : Dataset<(Tensor Features, Tensor Labels)>
{
    private const long Ignored = -100;

    private readonly IReadOnlyList<TokenSequence> sequences;
    private readonly int? fixedLength;

    public SequenceDataset(IReadOnlyList<TokenSequence> sequences, int? fixedLength)
    {
        (this.sequences, this.fixedLength) = (sequences, fixedLength);
        Checksum = ChecksumOf(sequences.SelectMany(static sequence => sequence.Tokens.Append(sequence.LearnedTokens)));
    }

    public override int Count => sequences.Count;

    public static uint ChecksumOf(IEnumerable<int> values) =>
        values.Aggregate(0u, static (sum, value) => BitOperations.Crc32C(sum, (uint)value));

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        int length = fixedLength ?? 0;
        foreach (long sample in samples) length = Math.Max(length, sequences[(int)sample].Tokens.Length - 1);
        long[] inputs = new long[samples.Length * length], labels = new long[inputs.Length];
        Array.Fill(labels, Ignored);
        for (int row = 0; row < samples.Length; row++)
        {
            (int[] tokens, BitArray? isLearned) = sequences[(int)samples[row]];
            for (int next = 1, at = row * length; next < tokens.Length; next++, at++)
            {
                inputs[at] = tokens[next - 1];
                if (isLearned?[next] ?? true) labels[at] = tokens[next];
            }
        }

        return (tensor(inputs, [samples.Length, length], device: device), tensor(labels, [samples.Length, length], device: device));
    }

    protected override EpochOrder Shuffle(long seed, int epoch) =>
        LengthGroups.Shuffle(Count, at => sequences[at].Tokens.Length, seed, epoch);
}
