using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Language.Splitting;
using Skein.Workloads.Migrations;

namespace Skein.Workloads.Language;

/// <summary>The windows of a built-in language model, by split.</summary>
internal sealed record PreparedWindows(CorpusSplit Training, CorpusSplit Test, DataReport Report)
{
    public required SplitAudit Audit { get; init; }

    /// <inheritdoc cref="TrainingData.HeldOut"/>
    public HeldOutRows? HeldOut { get; init; }

    /// <summary>Null unless the job asks for validation, or has files for it.</summary>
    public CorpusSplit? Validation { get; init; }

    /// <inheritdoc cref="TrainingData.UnseenTest"/>
    public CorpusSplit? UnseenTest { get; init; }
}

/// <summary>
/// The data of a built-in language model: a text, cut into windows. Several texts, and the documents of a table, follow each other.
/// </summary>
/// <param name="language">Has the path, the tokenizer and the context length.</param>
/// <param name="job">Has the split and the options for reading tables.</param>
/// <param name="options">Has the ranks.</param>
internal sealed class TextWindows(LanguageOptions language, TaskOptions job, CorpusOptions options)
{
    /// <summary>The options that choose the rows to read and to hold out.</summary>
    public static readonly string[] Options = ["--test-data", "--validation-split", "--skip-bad-rows", "--encoding"];

    private readonly TextTokenizer tokenizer = TextTokenizer.Create(language.Tokenizer!);

    private TokenSpelling Spelling => field ??= new(tokenizer);

    private DataRuleSet Rules => job.Data.Length > 0 ? job.Rules : NamedTextRules.Find(language, job);

    private int Context => language.Context!.Value;

    /// <summary>Returns a language workload that trains on the cached tokens of its text. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad, or too short.</exception>
    public static Workload Fit(Workload workload, TaskOptions job)
    {
        // The run stores its values before the fit begins.
        if (workload.Language!.TextFile is not null) job.ChecksExamples();
        var windows = new TextWindows(workload.Language, job, CorpusOptions.Of(job));
        PreparedWindows prepared = windows.Prepare();
        (CorpusSplit training, CorpusSplit test, DataReport report) = prepared;
        // The checkpoints of such a job identify the tensors that remain after its validation split.
        bool isInMemory = job.ValidationMetrics && prepared.Validation is null && !training.IsLarge;
        long loadedTokens = isInMemory ? training.Tokens + test.Tokens : 0;
        Func<MemoryUse, MemoryNeed?>? ofModel = workload.EstimateHostMemory;
        workload = workload with { EstimateHostMemory = use => LanguageFootprint.Estimate(ofModel, training.Count, loadedTokens, use) };
        workload = workload with { Size = new(training.Count) };
        var scored = ScoredText.Measure(test, prepared.Validation, prepared.UnseenTest, new(windows.tokenizer), job.Group);
        return workload.WithData(report, _ => new(Open(training), Open(test))
        {
            Validation = prepared.Validation is { } heldOut ? new(new WindowDataset(heldOut)) : null,
            UnseenTest = prepared.UnseenTest is { } unseen ? new WindowDataset(unseen) : null,
            Audit = prepared.Audit,
            HeldOut = prepared.HeldOut,
            ScoredText = scored,
        });

        Dataset<(Tensor Features, Tensor Labels)> Open(CorpusSplit side) => isInMemory ? WindowDataset.Load(side) : new WindowDataset(side);
    }

    /// <summary>Loads all windows of a text into memory.</summary>
    /// <exception cref="InvalidDataException">The data is bad, too short or too large.</exception>
    public static WorkloadData Load(LanguageOptions language)
    {
        var job = new TaskOptions { ValidationSplit = HoldOut.DefaultShare, DataRules = NamedTextRules.InMemory };
        var windows = new TextWindows(language, job, new());
        CorpusFiles files = windows.FindFiles();
        if (files.Bytes > LanguageOptions.LongestText)
        {
            throw new InvalidDataException(
                $"{files.Name} has {files.Bytes:N0} bytes, and a text in memory may have {LanguageOptions.LongestText:N0}: "
                + "pass a part of it, or train without a federation, through skein train or JobRunner");
        }

        return windows.Load(files);
    }

    /// <summary>Tokenizes and splits the data. Collective.</summary>
    public PreparedWindows Prepare()
    {
        CorpusFiles files = FindFiles();
        return Prepare(WasReadAsText(files) ? files.AsText() : files);
    }

    /// <summary>Returns all windows of the data, to score a model on.</summary>
    /// <exception cref="InvalidDataException">The data is bad, or too short.</exception>
    public CorpusSplit CutWhole(Action<Notice> notify)
    {
        List<Notice> notices = [];
        CorpusFiles files = FindFiles();
        PlainText text = Open(files, notices);
        notices.ForEach(notify);
        return Cut(TextSelection.OfAll(text.Corpus)).PlaceAll(isLarge: files.Bytes > options.MaxSmallBytes, options)
            ?? throw new InvalidDataException(
                $"{text.Name} has {text.Corpus.Length:N0} tokens, too few for the context of {Context} and a target: use a longer text");
    }

    private CorpusFiles FindFiles() => language.TextFile is { } path ? Find(path) : CorpusFiles.Bible;

    private string? FindEncoding(CorpusFiles files) => files == CorpusFiles.Bible ? null : language.Encoding ?? job.Encoding;

    private CorpusFiles Find(string path) =>
        CorpusFiles.Find(path, static name => !CorpusFiles.HasTableExtension(name), options.Group, Rules);

    // Some runs learn a table's file with its markup. For a named workload, only its checkpoint tells.
    private bool WasReadAsText(CorpusFiles files)
    {
        if (files.IsText || !files.CouldBeText(options)) return false;
        if (!Rules.StreamsCorpora) return true;
        if (job.Data.Length > 0 || !Rules.IsOlderThanLatest) return false;
        uint?[] resumed = options.Group.AllGather(job.ReadResumedChecksum?.Invoke());
        try
        {
            return resumed.Max() is { } checksum && Prepare(files.AsText()).Training.Checksum == checksum;
        }
        catch (InvalidDataException)
        {
            return false;
        }
    }

    // Data in memory reports no audit, which would take most of the time.
    private WorkloadData Load(CorpusFiles files)
    {
        CutText cut = OpenAndCut(files, PlanSplit());
        bool isLarge = cut.Sources.Training.Bytes > options.MaxSmallBytes;
        CorpusSplit training = cut.Training.Place(scored: null, isLarge, options);
        CorpusSplit test = cut.Test.Place(cut.Test.Sample(null), isLarge, options);
        return new(WindowDataset.Load(training), WindowDataset.Load(test));
    }

    private CutText OpenAndCut(CorpusFiles files, SplitRequest request)
    {
        var sources = CorpusSources.Choose(files, job.TestData is { } path ? Find(path) : null, request);
        request.Notices.AddRange(sources.Training.NoteUnusedOptions(job.Given, sources.Test));
        PlainText text = Open(sources.Training, request.Notices);
        PlainText testText = sources.Test is null ? text : Open(sources.Test, request.Notices);
        TextSides sides = Split(text, sources, request);
        TokenWindows training = Cut(sides.Training);
        TokenWindows test = Cut(sides.Test ?? TextSelection.OfAll(testText.Corpus));
        double heldOut = sources.Test is null ? job.ValidationSplit ?? HoldOut.DefaultShare : 0;
        CheckLength(test.Text.Length, testText, sources.Test is null ? heldOut : 1, "test");
        CheckLength(training.Text.Length, text, 1 - heldOut, "training");
        return new(sources, text, testText, sides, training, test);
    }

    private PreparedWindows Prepare(CorpusFiles files)
    {
        SplitRequest request = PlanSplit();
        List<Notice> notices = request.Notices;
        var (sources, text, testText, sides, training, test) = OpenAndCut(files, request);
        files = sources.Training;
        (SplitAudit audit, TextSelection? unseen) = TextOverlap.Audit(text, testText, test.Text, request);

        bool isLarge = files.Bytes > options.MaxSmallBytes;
        bool isSampled = !request.Rules.SharesHoldOut && job is { TestData: null, ValidationSplit: null };
        EvenSample scored = test.Sample(isSampled ? options.MaxScoredTokens : null);
        notices.AddRange(scored.Describe("windows"));
        CorpusSplit trained = training.Place(scored: null, isLarge, options);
        if (!isLarge) trained = trained with { Checksum = WindowDataset.ComputeChecksum(trained, options.Group) };
        CorpusSplit tested = test.Place(scored, isLarge, options);
        CorpusSplit? validated = sides.Validation is null ? null : Cut(sides.Validation).PlaceAll(isLarge, options);
        CorpusSplit? unseenTest = unseen is null || sources.Test is null ? null : Cut(unseen).PlaceAll(isLarge, options);
        string[] lines = isLarge || !files.IsText || files.Files.Length > 1
            ? [$"{files.Name}: {training.Count:N0} training and {test.Count:N0} held-out windows of {Context:N0} tokens"]
            : [];
        return new(trained, tested, new(lines, notices))
        {
            Audit = audit,
            HeldOut = job.Data.Length > 0 ? sources.DescribeHeldOut(isPlainText: true, request) : null,
            Validation = validated,
            UnseenTest = unseenTest,
        };
    }

    private SplitRequest PlanSplit() => new("passage", [])
    {
        Share = job.ValidationSplit,
        Seed = job.Seed,
        IsCorpus = true,
        Decisions = job.Decisions,
        Rules = Rules,
    };

    private TextSides Split(PlainText text, CorpusSources sources, SplitRequest request)
    {
        bool isAsked = job.ValidationMetrics || (sources.Test is not null && job.ValidationSplit is not null);
        long tokens = text.Corpus.Length;
        HeldOutShares shares = sources.PlanShares(tokens, isAsked && request.Rules.SharesHoldOut, request, options.MaxScoredTokens);
        if (shares.Test is { } share) CheckLength((long)(tokens * share), text, share, "test");
        var sides = TextSides.Split(text, shares, min: Context + 1, request);
        if (sources.Validation is null) return sides;
        return sides with { Validation = TextSelection.OfAll(Open(sources.Validation, request.Notices).Corpus) };
    }

    private TokenWindows Cut(TextSelection text) => new(text, Context, KeepsRest: false);

    private void CheckLength(long tokens, PlainText text, double share, string role)
    {
        if (tokens > Context) return;
        string part = share < 1 ? $"and its {100 * share:0.#}% {role} split ({tokens:N0})" : "which";
        throw new InvalidDataException(
            $"{text.Name} is too short: it has {text.Corpus.Length:N0} tokens, {part} cannot fill one context of {Context} tokens plus a "
            + $"target; at least {Math.Ceiling((Context + 1) / share):N0} are needed. Use a longer text, or a smaller --context");
    }

    private PlainText Open(CorpusFiles files, List<Notice> notices)
    {
        var recipe = new CorpusRecipe<Notice[]>(
            $"{tokenizer.Name} {job.SkipBadRows} {FindEncoding(files)}", [files], CorpusWriter.ChooseWidth(tokenizer.Vocabulary),
            writer => files.IsText ? TokenizeTexts(files, writer) : TokenizeTable(files, writer));
        (TokenCorpus corpus, Notice[] findings) = CorpusCache.Open(recipe, options);
        notices.AddRange([.. files.Notices, .. findings]);
        return PlainText.Open(files.Name, corpus, Spelling, options);
    }

    private Notice[] TokenizeTexts(CorpusFiles files, CorpusWriter writer)
    {
        // The tokens of a short file are exactly those of its whole text.
        TextCuts cuts = files.IsShortFile ? TextCuts.AfterWords : TextCuts.Anywhere;
        var shares = new TextShares(files, FindEncoding(files), cuts, options);
        shares.Tokenize(writer, new($"{tokenizer.Name} texts", Spelling, (piece, _) => Encode(piece)));
        return [];
    }

    private Notice[] TokenizeTable(CorpusFiles files, CorpusWriter writer)
    {
        var reading = new TableOptions { SkipBadRows = job.SkipBadRows, Encoding = FindEncoding(files) };
        return files.ReadTable(reading, DocumentTable.IsColumn, writer.Discard, options, Tokenize);

        Notice[] Tokenize(SinglePass pass)
        {
            if (pass.Table.FindColumn(DocumentTable.Column) is not null)
            {
                var encoding = new TextEncoding($"{tokenizer.Name} documents", Spelling, (document, _) => Encode(document + "\n"));
                return DocumentTable.Tokenize(pass, writer, encoding, options);
            }

            string problem = $"a built-in language model learns from the column '{DocumentTable.Column}', but {files.Name} has "
                + NameLookup.List(pass.Table.ColumnNames);
            if (!files.CouldBeText(options)) throw new InvalidDataException($"{problem}: rename one");
            return job.ChecksExamples() ? throw DocumentTable.RefuseMarkup(problem) : TokenizeTexts(files, writer);
        }
    }

    private int[] Encode(string text)
    {
        IReadOnlyList<int> tokens = tokenizer.Encode(text);
        return tokens as int[] ?? [.. tokens];
    }

    private sealed record CutText(
        CorpusSources Sources, PlainText Text, PlainText TestText, TextSides Sides, TokenWindows Training, TokenWindows Test);
}
