using Skein.Data.Texts;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Texts;

/// <summary>The rows from which a classifier's samples are made.</summary>
/// <param name="Table">Their columns, target and split.</param>
/// <param name="Read">Passes this rank's rows on in batches. Collective.</param>
internal sealed record TextSource(TextTable Table, Action<Action<TextRow[]>> Read)
{
    /// <summary>The files of the training data, and then those of any test data.</summary>
    public CorpusFiles[] Files { get; init; } = [];

    /// <summary>A text that changes with every option that shapes the rows; null keeps their tokens out of the cache.</summary>
    public string? Settings { get; init; }

    /// <summary>Whether Skein has chosen the held-out rows, and in a large corpus they may be more than are worth scoring.</summary>
    public bool MayHoldOutTooMuch { get; init; }
}

/// <summary>A classifier's texts as samples in the cache.</summary>
/// <param name="Splits">The training, validation and test samples. Without test rows, there are no test samples.</param>
/// <param name="Keys">The keys of the rows that this rank owns.</param>
/// <param name="Rows">The number of rows of each split, including those that are not scored.</param>
/// <param name="Truncated">The number of texts that exceed the context.</param>
/// <param name="Notices">A note if only some held-out rows are scored.</param>
internal sealed record TokenizedTexts(CorpusSplit[] Splits, SplitKeys Keys, long[] Rows, long Truncated, Notice[] Notices)
{
    /// <summary>Tokenizes this rank's texts unless they are in the cache, and moves the samples to their ranks. Collective.</summary>
    public static TokenizedTexts Prepare(TextSource source, TextEncoder encoder, string tokenizer, FineTuningOptions settings)
    {
        (TextTable table, CorpusOptions options) = (source.Table, settings.Corpus);
        ReadingGroup group = options.Group;
        string? identity = source.Settings is null ? null : $"{source.Settings} {table.Reading.ToJson()} {encoder.Context} {tokenizer}";
        var recipe = new CorpusRecipe<long>(
            identity, source.Files, sizeof(int), writer => Tokenize(source, encoder, tokenizer, writer, options));
        (TokenCorpus corpus, long truncated) = CorpusCache.Open(recipe, options);
        table.Release();

        bool isLarge = settings.Rules.StreamsCorpora && source.Files is [var files, ..] && files.Bytes > options.MaxSmallBytes;
        RowRole[] roles = table.HasTest ? [RowRole.Training, RowRole.Validation, RowRole.Test] : [RowRole.Training, RowRole.Validation];
        var splits = new CorpusSplit[roles.Length];
        var keys = new RowKeys[roles.Length];
        var rows = new long[roles.Length];
        List<Notice> notices = [];
        foreach ((int at, RowRole role) in roles.Index())
        {
            IndexedSequence[] own = ListSequences(corpus, role);
            rows[at] = group.Total(own.Length);
            long tokens = group.Total(own.Sum(static sequence => (long)sequence.Length));
            bool isSampled = isLarge && role == RowRole.Validation && source.MayHoldOutTooMuch && !table.HasTest;
            var chosen = EvenSample.OfTokens(rows[at], tokens, isSampled ? options.MaxScoredTokens : null);
            notices.AddRange(chosen.Describe("rows"));
            splits[at] = new SequenceIndex(own, options).Keep(chosen).Place(corpus, isLarge, isTest: role != RowRole.Training);
            keys[at] = MoveKeys(table.Keys.Of(role), chosen, splits[at], group);
        }

        return new(splits, new(role => keys[Math.Min((int)role, keys.Length - 1)]), rows, truncated, [.. notices]);
    }

    private static long Tokenize(TextSource source, TextEncoder encoder, string tokenizer, CorpusWriter writer, CorpusOptions options)
    {
        Target target = source.Table.Target;
        long truncated = 0;
        var encoding = new SequenceEncoding<TextRow, int>(
            $"{tokenizer} labeled {encoder.Context}", Describe, Write, Count: (_, ofSegment) => truncated += ofSegment);
        var segmenter = new RowSegmenter<TextRow, int>(writer, encoding, options);
        source.Read(rows => Array.ForEach(rows, segmenter.Add));
        options.Group.Together(segmenter.EndSegment);
        return options.Group.Total(truncated);

        static int EncodeTarget(TextRow row) => BitConverter.SingleToInt32Bits((float)row.Text.Target);

        int EncodeLabel(TextRow row) =>
            target.IsClassification ? EncodeTarget(row) : BitConverter.SingleToInt32Bits(target.Standardize(row.Text.Target));

        string Describe(TextRow row) => $"{row.Role} {EncodeTarget(row):x} {EncodeLabel(row):x} {row.Text.Text}";

        // Returns the number of truncated texts.
        int Write(TextRow[] rows)
        {
            (int[] Tokens, bool IsTruncated)[] encoded = options.Map(rows, row => encoder.Tokenize(row.Text.Text));
            foreach ((TextRow row, (int[] tokens, _)) in rows.Zip(encoded))
            {
                uint checksum = CorpusSplit.ComputeChecksum(tokens, EncodeTarget(row));
                writer.AddSequence(tokens, EncodeLabel(row), new(tokens.Length, (int)row.Role, checksum, RowHash: 0));
            }

            return encoded.Count(static text => text.IsTruncated);
        }
    }

    private static IndexedSequence[] ListSequences(TokenCorpus corpus, RowRole role) =>
    [
        .. corpus.ReadShare().Where(one => one.Record.Tag == (int)role)
            .Select(static one => new IndexedSequence(one.Start, one.Record.Length, one.Record.Checksum)),
    ];

    private static RowKeys MoveKeys(RowKeys read, EvenSample chosen, CorpusSplit split, ReadingGroup group)
    {
        if (chosen.Count < chosen.Total)
        {
            long first = group.Starts(read.Count)[group.Rank];
            IEnumerable<bool> areChosen = Enumerable.Range(0, read.Count).Select(row => chosen.Contains(first + row));
            read = read.Of([.. areChosen.Select(static isChosen => isChosen ? RowRole.Test : RowRole.LeftOut)], RowRole.Test);
        }

        RowPartition? division = split.Division;
        RowKeys moved = new RowPlacement(split.Count, division).Move(read, group);
        return moved with { Group = division is null ? ReadingGroup.Alone : group };
    }
}
