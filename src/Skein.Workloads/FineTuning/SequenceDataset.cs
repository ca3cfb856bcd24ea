using Skein.Training.LibTorch;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Sequences as batches of tokens [n, t] and next tokens [n, t], where -100 marks a position without a loss. Padding is on the right, which
/// causal attention never reads. Without a fixed length, t is that of the longest sample. A packed sample is a row of several sequences,
/// and its features [n, 2, t] are the tokens and their positions within their own sequence.
/// </summary>
/// <param name="split">The samples, as <see cref="TokenSequence.ToValues"/> stores them.</param>
/// <param name="fixedLength">The length of every batch; null for that of its longest sample.</param>
/// <param name="isPacked">Whether the samples are packed rows.</param>
internal sealed class SequenceDataset(CorpusSplit split, int? fixedLength, bool isPacked = false) : TokenDataset(split)
{
    public const long Ignored = -100;

    /// <summary>The mean number of tokens that the model reads of a sample, without padding.</summary>
    public double MeanLength => (double)(Split.Tokens - Split.Sequences) / Count;

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        int length = fixedLength ?? 0, planes = isPacked ? 2 : 1;
        foreach (long sample in samples) length = Math.Max(length, CountInputs(sample));
        long[] inputs = new long[samples.Length * planes * length], labels = new long[samples.Length * length];
        Array.Fill(labels, Ignored);
        for (int row = 0; row < samples.Length; row++)
        {
            int at = 0;
            foreach (TokenRange sequence in Split.RangesOf(samples[row]))
            {
                int[] values = Split.Corpus.Read(sequence);
                for (int next = 1; next < values.Length; next++, at++)
                {
                    inputs[(row * planes * length) + at] = TokenSequence.DecodeToken(values[next - 1]);
                    if (isPacked) inputs[(((row * planes) + 1) * length) + at] = next - 1;
                    if (values[next] >= 0) labels[(row * length) + at] = values[next];
                }
            }

            if (isPacked) NumberPadding(inputs.AsSpan(((row * planes) + 1) * length, length), at);
        }

        long[] shape = [samples.Length, length];
        Tensor ids = tensor(inputs, isPacked ? [samples.Length, planes, length] : shape);
        return (PinnedMemory.Upload(ids, device), PinnedMemory.Upload(tensor(labels, shape), device));
    }

    protected override EpochOrder ShuffleSmall(long seed, int epoch) => LengthGroups.Shuffle(Count, at => CountInputs(at), seed, epoch);

    // At position 0, each token of the padding would be an example, and flash attention takes the memory of 128 tokens for each example.
    // The positions stay below those of the real tokens, by which LongRoPE chooses its frequencies.
    private static void NumberPadding(Span<long> positions, int used)
    {
        const int MaxLength = 64;
        int length = (int)Math.Min(MaxLength, System.Numerics.Tensors.TensorPrimitives.Max<long>(positions) + 1);
        for (int at = used; at < positions.Length; at++) positions[at] = (at - used) % length;
    }

    private int CountInputs(long sample) => Split.RangesOf(sample).Sum(static sequence => sequence.Length - 1);
}
