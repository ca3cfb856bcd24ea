using Skein.Preprocessing.Inputs;
using Skein.Training.LibTorch;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Texts;

/// <summary>Texts as batches [n, 3, t] with labels [n]. Without a fixed length, t is that of the longest sample.</summary>
internal sealed class TextDataset(CorpusSplit split, Target target, int? fixedLength) : TokenDataset(split)
{
    public override int LabelValues => 1;

    public InMemoryDataset ToMemory()
    {
        (Tensor features, Tensor labels) = Gather([.. Enumerable.Sequence(0L, Count - 1, 1)], CPU);
        return new(features, labels);
    }

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        var rows = new int[samples.Length][];
        var targets = new float[samples.Length];
        for (int row = 0; row < rows.Length; row++)
        {
            TokenRange text = Split.RangesOf(samples[row])[0];
            int[] stored = Split.Corpus.Read(text with { Length = text.Length + LabelValues });
            rows[row] = stored[..^1];
            targets[row] = BitConverter.Int32BitsToSingle(stored[^1]);
        }

        (long[] values, int length) = BertInput.Pad(rows, fixedLength);
        Tensor labels = target.IsClassification ? tensor(Array.ConvertAll(targets, static label => (long)label)) : tensor(targets);
        return (PinnedMemory.Upload(tensor(values, [rows.Length, 3, length]), device), PinnedMemory.Upload(labels, device));
    }

    protected override EpochOrder ShuffleSmall(long seed, int epoch) =>
        LengthGroups.Shuffle(Count, at => Split.RangesOf(at)[0].Length, seed, epoch);
}
