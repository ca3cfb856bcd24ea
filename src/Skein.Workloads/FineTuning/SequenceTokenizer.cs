using System.Security.Cryptography;
using System.Text.Json;
using Skein.Data;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Language.Splitting;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>What the ranks have found while they tokenized a corpus.</summary>
/// <param name="Format"><see cref="SequenceTokenizer.PlainText"/>, or a format of <see cref="ExampleReader"/>.</param>
/// <param name="Notices">The notes and warnings.</param>
/// <param name="EndTokens">The tokens that end the answers and the documents.</param>
/// <param name="UsedTemplate">Whether any row was a conversation.</param>
internal sealed record TokenFindings(string Format, Notice[] Notices, int[] EndTokens, bool UsedTemplate)
{
    public PromptSurvey Survey { get; init; } = new();

    /// <inheritdoc cref="ExampleTally.Longest"/>
    public int Longest { get; init; }
}

/// <summary>Tokenizes texts or examples for a pretrained language model, unless their tokens are in the cache.</summary>
internal sealed class SequenceTokenizer
{
    public const string PlainText = "text";

    // The tokenizer needs several hundred bytes for each token of a piece.
    private const int PieceLength = 16 << 10;

    private readonly PretrainedModel model;
    private readonly TableOptions reading;
    private readonly string? groupColumn;
    private readonly bool prefersDocuments;
    private readonly int context;
    private readonly FineTuningOptions options;
    private readonly int[] earlierEndTokens;
    private ChatTemplate? template;
    private DateOnly? date;

    /// <exception cref="InvalidDataException">The chat template is missing or unsupported.</exception>
    public SequenceTokenizer(PretrainedModel model, LanguageData data, int context, FineTuningOptions options)
    {
        this.model = model;
        this.context = context;
        this.options = options;
        reading = data.Table;
        groupColumn = data.GroupColumn;
        prefersDocuments = data.JoinsDocuments;
        string earlier = data.Initial?.Folder ?? model.Folder;
        (earlierEndTokens, TemplateSource) = ChatSettings.Read(earlier);
        if (data.ChatTemplateFile is { } file)
        {
            TemplateSource = PretrainedTokenizer.ReadTemplate(file) ?? throw new InvalidDataException($"--chat-template {file} is no file");
        }

        template = TemplateSource is null ? null : ChatTemplate.Of(model, TemplateSource, data.ChatTemplateFile ?? earlier);
    }

    /// <summary>
    /// The text of the chat template that replaces the model's, or null: the user's, that of the run that this one continues, or
    /// Alpaca's once instructions were opened for a model without any.
    /// </summary>
    public string? TemplateSource { get; private set; }

    /// <summary>The length of the longest truncated example so far, also of files that were refused because no answer remained.</summary>
    public int Longest { get; private set; }

    public TokenSpelling Spelling => field ??= new(model.Tokenizer);

    private ReadingGroup Group => options.Corpus.Group;

    private bool HasTemplate => (TemplateSource ?? PromptFormat.FindChatTemplate(model)) is not null;

    private bool MayUseAlpaca => !HasTemplate && options.Rules.SavesPromptFormat;

    /// <summary>Returns a text that changes with anything in a model's folder that shapes its tokens.</summary>
    public static string Identify(PretrainedModel model) => JsonSerializer.Serialize(new
    {
        Files = model.SmallFiles.Select(static file => $"{file.Key} {Convert.ToHexString(SHA256.HashData(file.Value))}"),
        // New models of different sizes share the tokens of a corpus.
        Config = model.IsUntrained ? model.ModelType : model.ConfigJson.Fields.ToJsonString(),
        model.Tokenizer.ToolTemplate,
        Template = PromptFormat.FindChatTemplate(model),
    });

    /// <summary>Returns the tokens of a table's documents as plain text, with the end-of-sequence token after each. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad.</exception>
    public (TokenCorpus Corpus, TokenFindings Findings) OpenJoined(CorpusFiles files)
    {
        string digest = PlanDigest.Compute(reading with { Progress = null });
        string settings = $"{Identify(model)} {string.Join(',', earlierEndTokens)} joined {digest}";
        int width = CorpusWriter.ChooseWidth(model.Tokenizer.Vocabulary);
        return CorpusCache.Open(new CorpusRecipe<TokenFindings>(settings, [files], width, Tokenize), options.Corpus);

        TokenFindings Tokenize(CorpusWriter writer) =>
            files.ReadTable(reading, DocumentTable.IsColumn, writer.Discard, options.Corpus, pass => ReadDocuments(pass, writer));
    }

    /// <summary>Returns the tokens of some files. Collective.</summary>
    /// <param name="files">The files.</param>
    /// <exception cref="InvalidDataException">The data is bad, or the chat template is missing or unsupported.</exception>
    public (TokenCorpus Corpus, TokenFindings Findings) Open(CorpusFiles files)
    {
        bool isWhole = files.IsShortFile && !options.Rules.StreamsCorpora;
        string? source = MayUseAlpaca ? PromptFormat.WriteAlpaca(model) : TemplateSource;
        if (!files.IsText) date ??= TemplateDate.Choose(model, TemplateSource, options);
        string shape = files.IsText
            ? $"{isWhole} {reading.Encoding}"
            : $"{context} {PlanDigest.Compute(reading with { Progress = null })}{(MayUseAlpaca ? " for instructions" : "")}\n{source}";
        string settings = $"{Identify(model)} {string.Join(',', earlierEndTokens)} {shape}";
        if (!files.IsText) settings += $"\n{groupColumn} {date:O} {prefersDocuments} {options.ChecksExamples}";
        int width = CorpusWriter.ChooseWidth(model.Tokenizer.Vocabulary);
        CorpusRecipe<TokenFindings> recipe = files.IsText
            ? new(settings, [files], width, writer => ReadTexts(files, isWhole, writer))
            : new(settings, [files], sizeof(int), writer => ReadTable(files, settings, writer));
        (TokenCorpus corpus, TokenFindings findings) = CorpusCache.Open(recipe, options.Corpus);
        Longest = Math.Max(Longest, findings.Longest);
        template = ChooseTemplate(findings.Format);
        if (template is not null) TemplateSource = source;
        return (corpus, findings);
    }

    private ChatTemplate? ChooseTemplate(string format) =>
        MayUseAlpaca && format == ExampleReader.Instructions ? PromptFormat.CreateAlpaca(model) : template;

    private TokenFindings ReadTexts(CorpusFiles files, bool isWhole, CorpusWriter writer)
    {
        var encoder = new ExampleEncoder(model, template);
        var shares = new TextShares(files, reading.Encoding, isWhole ? TextCuts.Nowhere : TextCuts.Anywhere, options.Corpus);
        shares.Tokenize(writer, new($"{Identify(model)} texts", Spelling, Encode));
        bool startsWithMessages = MessageParser.HoldsMessages(shares.Opening.Split('\n', 2)[0]);
        string note = $"{files.Name} starts with messages in JSON, but is learned as plain text; rename it to .jsonl";
        bool isNoted = Group.Concat(startsWithMessages).Contains(true);
        return new(PlainText, isNoted ? [new(NoticeCode.UnusedContent, note)] : [], earlierEndTokens, UsedTemplate: false);

        // Each file is a document, so the end-of-sequence token separates it from the one before.
        int[] Encode(string piece, PiecePlace place)
        {
            if (place == PiecePlace.WithinDocument) return encoder.EncodeContinuation(piece);
            int[] tokens = encoder.EncodeLong(piece);
            return place == PiecePlace.StartOfDocument && model.Tokenizer.EosToken is { } end ? [end.Id, .. tokens] : tokens;
        }
    }

    private TokenFindings ReadDocuments(SinglePass pass, CorpusWriter writer)
    {
        var encoder = new ExampleEncoder(model, template);
        int[] end = model.Tokenizer.EosToken is { } token ? [token.Id] : [];
        var encoding = new TextEncoding($"{Identify(model)} documents", Spelling, (document, _) => Encode(document));
        Notice[] notices = DocumentTable.Tokenize(pass, writer, encoding, options.Corpus);
        return new(PlainText, notices, [.. earlierEndTokens.Union(end)], UsedTemplate: false);

        int[] Encode(string document)
        {
            int[] tokens = [.. TextPieces.Cut(document, PieceLength).SelectMany(EncodePiece)];
            return tokens.AsSpan().EndsWith(end) ? tokens : [.. tokens, .. end];
        }

        int[] EncodePiece(ReadOnlyMemory<char> piece, int index) =>
            index == 0 ? encoder.EncodeLong(piece.ToString()) : encoder.EncodeContinuation(piece.ToString());
    }

    private TokenFindings ReadTable(CorpusFiles files, string settings, CorpusWriter writer) =>
        files.ReadTable(reading, IsNeeded, writer.Discard, options.Corpus, pass => ReadExamples(pass, settings, writer));

    private bool IsNeeded(string column) => ExampleReader.IsKnown(column)
        || (groupColumn?.Split(',').Append(groupColumn) ?? []).Any(name => NameLookup.Simplify(name) == NameLookup.Simplify(column));

    private TokenFindings ReadExamples(SinglePass pass, string settings, CorpusWriter writer)
    {
        Table table = pass.Table;
        string path = table.Name;
        ExampleReader reader = prefersDocuments && table.FindColumn(DocumentTable.Column) is not null
            ? ExampleReader.OpenDocuments(table, HasTemplate)
            : ExampleReader.Open(table, HasTemplate || MayUseAlpaca, TemplateSource is not null);
        reader.GroupColumn = groupColumn;
        var findings = new ExampleFindings();
        ExampleTally local = Group.Together(() => WriteShare(reader, settings, writer, findings));

        (string? firstFile, long earlierLines) = pass.CountEarlierLines();
        Notice[] ofRows = findings.Gather(Group, firstFile, earlierLines);
        string[] lateKeys = pass.GatherLateKeys();
        ExampleTally all = Group.AllGather(local).Aggregate(static (sum, next) => sum.Add(next));
        all = all with { Unused = [.. all.Unused.Union(lateKeys)] };
        Notice[] notices = [.. table.GatherFindings(), .. ofRows, .. Describe(all, path)];
        // The model records its format, by which later prompts are wrapped. Completions that hold messages were wrapped too.
        string format = reader.Format == ExampleReader.Completions && all.UsedTemplate ? ExampleReader.Instructions : reader.Format;
        Longest = Math.Max(Longest, all.Longest);
        var found = new TokenFindings(format, notices, all.EndTokens, all.UsedTemplate) { Survey = all.Survey, Longest = all.Longest };
        if (all.Rows > all.Dropped) return found;
        throw new InvalidDataException(
            all.Truncated > 0 ? notices[^1].Text : string.Join("; ", new DataReport([$"{path} has no usable rows"], ofRows)));
    }

    private ExampleTally WriteShare(ExampleReader reader, string settings, CorpusWriter writer, ExampleFindings findings)
    {
        var total = new ExampleTally(reader.Unused, earlierEndTokens, Skipped: 0);
        var encoding = new SequenceEncoding<ExampleRow, Summary>(
            $"{settings}\n{reader.Layout}", static row => row.Describe(), rows => WriteSegment(rows, reader.Restart(), writer), Count);
        var segmenter = new RowSegmenter<ExampleRow, Summary>(writer, encoding, options.Corpus);
        foreach (ExampleRow row in reader.ReadRows())
        {
            segmenter.SetFile(row.Places.File);
            segmenter.Add(row);
        }

        segmenter.EndSegment();
        return total.Add(new(reader.Unused, EndTokens: [], reader.Skipped));

        void Count(ExampleRow[] rows, Summary summary)
        {
            total = total.Add(summary.Tally);
            findings.AddSegment(summary.Findings, rows);
        }
    }

    // With a new reader and a new encoder, a segment does not depend on which earlier ones were cached.
    private Summary WriteSegment(ExampleRow[] rows, ExampleReader reader, CorpusWriter writer)
    {
        var encoder = new ExampleEncoder(model, ChooseTemplate(reader.Format)) { Date = date, ChecksExamples = options.ChecksExamples };
        encoder.EndTokens.UnionWith(earlierEndTokens);
        if (reader.Format == ExampleReader.Documents)
        {
            encoder.EncodeAhead([.. rows.Select(static row => row.Cells[0]).OfType<string>()], options.Corpus);
        }

        var findings = new ExampleFindings();
        int examples = 0, truncated = 0, dropped = 0, longest = 0;
        reader.ParseRows(rows, Write, findings);
        var tally = new ExampleTally(reader.Unused, [.. encoder.EndTokens], reader.Skipped)
        {
            Rows = examples,
            Truncated = truncated,
            Dropped = dropped,
            Longest = longest,
            UsedTemplate = encoder.UsedTemplate,
            Survey = encoder.Survey,
        };
        return new(tally, findings.List());

        void Write(Example example, ulong group)
        {
            if (encoder.Encode(example, findings) is not { } sequence) return;
            examples++;
            if (sequence.IsLearned is not null && sequence.Tokens.Length > context + 1)
            {
                truncated++;
                longest = Math.Max(longest, sequence.Tokens.Length - 1);
                sequence = sequence with { Tokens = sequence.Tokens[..(context + 1)] };
            }

            if (sequence is { IsLearned: not null, LearnedTokens: 0 }) dropped++;
            else sequence.Write(writer, context, group);
        }
    }

    private IEnumerable<Notice> Describe(ExampleTally all, string path)
    {
        if (all.Unused is [_, ..] unused)
        {
            yield return new(NoticeCode.UnusedContent,
                $"the {Plural.Inflect(unused.Length, "column")} {NameLookup.List(unused)} of {path} "
                + $"{Plural.Choose(unused.Length, "is", "are")} not used; put what matters into the prompt");
        }

        if (all.Skipped > 0) yield return new(NoticeCode.BadRows, $"skipped {Plural.Count(all.Skipped, "bad row")} of {path}");
        if (all.Truncated == 0) yield break;
        yield return new(NoticeCode.Truncated,
            $"{all.Truncated:N0} of {all.Rows:N0} examples of {path} are truncated to {context:N0} tokens "
            + $"(the longest has {all.Longest:N0})"
            + (all.Dropped > 0 ? $", and {all.Dropped:N0} are left out because no answer remains" : "")
            + (model.CanExtendContext ? "; train with a larger --context" : DataReport.AdviseContext(context, model.Context)));
    }

    private sealed record Summary(ExampleTally Tally, ExampleFindings.Finding[] Findings);
}
