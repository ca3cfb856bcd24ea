using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Language;

/// <summary>The number of some scored tokens, and of the UTF-8 bytes that they spell. Special tokens spell none.</summary>
internal readonly record struct TextSize(long Tokens, long Bytes)
{
    public static TextSize Sum(IEnumerable<TextSize> sizes) => sizes.Aggregate(default(TextSize), static (sum, next) => sum.Add(next));

    public TextSize Add(TextSize other) => new(Tokens + other.Tokens, Bytes + other.Bytes);

    /// <summary>Converts their mean loss in nats; returns null if they spell nothing.</summary>
    public double? ToBitsPerByte(double loss) => Bytes == 0 ? null : loss * Tokens / Bytes / Math.Log(2);
}

/// <summary>The test sequences of one source folder, which every rank holds. Tokens of other sources are not scored in them.</summary>
internal sealed record ScoredSource(string Name, TextSize Size, TokenDataset Samples);

/// <summary>The sizes of a language model's held-out splits, which turn its losses into bits per byte.</summary>
internal sealed record ScoredText(TextSize Test, TextSize Validation, TextSize UnseenTest)
{
    /// <summary>The name of the metric.</summary>
    public const string Metric = "bits_per_byte";

    /// <summary>The parts of the test split; none unless it comes from several folders.</summary>
    public ScoredSource[] Sources { get; init; } = [];

    /// <summary>Measures the splits. One that is null has no size. Collective.</summary>
    public static ScoredText Measure(CorpusSplit test, CorpusSplit? validation, CorpusSplit? unseen, TextMeter meter, ReadingGroup group)
    {
        TextSize ofTest = meter.Measure(test, group);
        TextSize ofValidation = validation is null ? default : meter.Measure(validation, group);
        TextSize ofUnseen = unseen is null ? default : meter.Measure(unseen, group);
        return new(ofTest, ofValidation, ofUnseen);
    }
}

/// <summary>Measures the scored tokens of sequences: all but the first, and but those with negative values. Not thread-safe.</summary>
internal sealed class TextMeter(TextTokenizer tokenizer)
{
    private readonly int?[] knownBytes = new int?[tokenizer.Vocabulary];

    public TextSize Measure(int[] sequence)
    {
        TextSize size = default;
        foreach (int token in sequence.AsSpan(1))
        {
            if (token < 0) continue;
            int bytes = knownBytes[token] ??= tokenizer.CountBytes(token);
            size = size.Add(new(1, bytes));
        }

        return size;
    }

    /// <summary>Measures the samples of all ranks. Collective.</summary>
    public TextSize Measure(CorpusSplit split, ReadingGroup group)
    {
        IEnumerable<TokenRange> share = split.ListShare(int.MaxValue, group).SelectMany(split.RangesOf);
        TextSize local = TextSize.Sum(share.Select(sequence => Measure(split.Corpus.Read(sequence))));
        return TextSize.Sum(group.Concat(local));
    }
}
