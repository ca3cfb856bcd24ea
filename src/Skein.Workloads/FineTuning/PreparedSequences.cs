using System.Diagnostics.CodeAnalysis;
using Skein.Data.Migrations;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Language.Splitting;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>A language model's training and test data, checked and tokenized.</summary>
/// <param name="Format"><see cref="SequenceTokenizer.PlainText"/>, or a format of <see cref="ExampleReader"/>.</param>
/// <param name="Training">The samples to train on.</param>
/// <param name="Test">The samples to score.</param>
/// <param name="Report">Describes them.</param>
/// <param name="EndTokens">The tokens that end the answers and the documents.</param>
/// <param name="TemplateSource">The text of the user's own chat template, or null.</param>
internal sealed record PreparedSequences(
    string Format, CorpusSplit Training, CorpusSplit Test, DataReport Report, IReadOnlyCollection<int> EndTokens, string? TemplateSource)
{
    /// <summary>A context that Skein chooses or advises is a multiple of this, which suits sequence parallelism.</summary>
    public const int ContextStep = 8;

    /// <summary>The samples that choose the step to keep; null if there are none.</summary>
    public CorpusSplit? Validation { get; private init; }

    /// <summary>The format of prompts that a model learns from the training samples.</summary>
    public required SavedFormat Saved { get; init; }

    public required SplitAudit Audit { get; init; }

    /// <summary>The most tokens that the model reads of a sample.</summary>
    public required int Context { get; init; }

    /// <summary>The mean number of a training sample's tokens that are not learned.</summary>
    public int MeanPrompt { get; private init; }

    /// <summary>How the test samples were chosen.</summary>
    public required HeldOutRows HeldOut { get; init; }

    /// <inheritdoc cref="TrainingData.UnseenTest"/>
    public CorpusSplit? UnseenTest { get; private init; }

    /// <summary>Tokenizes and splits the data. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad or too small, or the chat template is missing or unsupported.</exception>
    public static PreparedSequences Prepare(PretrainedModel model, LanguageData data, FineTuningOptions options)
    {
        int usual = FineTuningWorkload.ContextOf(model, options);
        if (!options.GrowsContext) return Begin(usual).Run();

        // Only data with longer examples is tokenized again. A file that is refused hides the lengths of the files after it.
        int context = usual;
        Preparation last;
        Contents? contents;
        while (true)
        {
            last = Begin(context);
            contents = last.ReadUnlessTooLong();
            int needed = Math.Min(model.Context, (last.Longest + ContextStep - 1) / ContextStep * ContextStep);
            if (needed <= context) break;
            context = needed;
        }

        // The context decides the rows, so a run keeps its own.
        int chosen = context == usual ? usual : Math.Clamp(options.Resolved!.Choose("example-context", context), usual, model.Context);
        return contents is not null && chosen == context ? last.Split(contents) : Begin(chosen).Run();

        Preparation Begin(int tokens) => new(model, data, tokens, options, options.Rules.ValidatesFineTunes);
    }

    /// <summary>Prepares data without holding any of it out.</summary>
    /// <exception cref="ArgumentException">The model is an encoder, or the context length is out of range.</exception>
    public static PreparedSequences Whole(PretrainedModel model, LanguageData data, FineTuningOptions? options)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(data);
        if (model.Family == ModelFamily.Bert)
        {
            throw new ArgumentException($"{model.Folder} holds an encoder, not a language model: fine-tune it with --target first");
        }

        DataRuleSet rules = PromptFormat.IsUnsaved(model) ? DataRuleSet.OfUnsavedPromptFormat : DataRuleSet.Latest;
        options = (options ?? new()) with { Rules = rules };
        LanguageData whole = data with { TestData = data.Path, IsPacked = false };
        return new Preparation(model, whole, FineTuningWorkload.ContextOf(model, options), options, validates: false).Run();
    }

    /// <summary>One side of the split, before its samples move to their ranks.</summary>
    /// <param name="Sequences">The number of its sequences on all ranks.</param>
    /// <param name="Tokens">The number of tokens that a model reads of them.</param>
    /// <param name="Learned">The number of learned tokens.</param>
    /// <param name="Place">Takes the sequences to score, or null for training, and moves them. Collective.</param>
    private sealed record Side(long Sequences, long Tokens, long Learned, Func<EvenSample?, CorpusSplit> Place);

    /// <summary>Tokenized files: either plain text, or this rank's rows.</summary>
    private sealed record Opened(string Name, TokenFindings Findings, PlainText? Text, ExampleShare? Rows);

    /// <summary>All of a job's files, tokenized, and the format that the training files decide.</summary>
    private sealed record Contents(
        CorpusSources Sources, Opened Own, Opened? Given, Opened? Separate, string? Template, SavedFormat Saved);

    /// <summary>The sides of the training files. A side that was not asked for is null.</summary>
    /// <param name="Training">The samples to train on.</param>
    /// <param name="Validation">Those that choose the step.</param>
    /// <param name="Test">Those to score.</param>
    /// <param name="Audit">Takes any separate test data of the same kind, and also returns its unseen part, or null. Collective.</param>
    private sealed record Sides(Side Training, Side? Validation, Side? Test, Func<Opened?, (SplitAudit Audit, Side? Unseen)> Audit);

    private sealed class Preparation(PretrainedModel model, LanguageData data, int context, FineTuningOptions options, bool validates)
    {
        private const int FewestTokensToValidate = 200, FewestTokensToScore = 2;

        // Pretraining validates many times in few epochs, so it holds out less.
        private const double CurveShare = 0.008;
        private const int FewestCurveTokens = 4096;

        private readonly SequenceTokenizer tokenizer = new(model, data, context, options);
        private readonly CorpusFinder finder = new(data, options);
        private readonly List<Notice> notices = [];
        private readonly SortedSet<int> endTokens = [];
        private bool isLarge;

        private ReadingGroup Group => options.Corpus.Group;

        private bool TestsOnTraining => data.TestData == data.Path;

        private SplitRequest Request => new("example", notices)
        {
            Share = data.ValidationSplit,
            Seed = data.Seed,
            GroupColumn = data.GroupColumn,
            IsCorpus = true,
            Ranks = Group,
            Decisions = options.Decisions,
            Rules = options.Rules,
        };

        /// <inheritdoc cref="SequenceTokenizer.Longest"/>
        public int Longest => tokenizer.Longest;

        public PreparedSequences Run() => Split(Read());

        /// <summary>Returns null if files with truncated examples were refused, since a longer context may make them usable.</summary>
        public Contents? ReadUnlessTooLong()
        {
            try
            {
                return Read();
            }
            catch (InvalidDataException) when (Longest > context)
            {
                return null;
            }
        }

        private Contents Read()
        {
            if (model.Tokenizer.Difference is { } difference) notices.Add(NoticeCode.TokenizerDifference, difference);
            CorpusSources sources = finder.ChooseSources(Request);
            CorpusFiles files = sources.Training;
            notices.AddRange(files.NoteUnusedOptions(data.Given, sources.Test));
            // A large text is streamed under all data rules.
            isLarge = files.Bytes > options.Corpus.MaxSmallBytes && (files.IsText || options.Rules.StreamsCorpora);
            Opened own = Open(files);

            // Before the held-out files, which must not decide the model's format.
            string? template = tokenizer.TemplateSource;
            var saved = SavedFormat.Choose(model, template, own.Findings);
            if (data.ChatTemplateFile is not null && !own.Findings.UsedTemplate)
            {
                notices.Add(NoticeCode.UnmatchedOption, $"{data.Path} has no conversations for --chat-template to format");
            }

            Opened? given = sources.Validation is null ? null : Open(sources.Validation);
            Opened? separate = sources.Test is null || TestsOnTraining ? null : Open(sources.Test);
            return new(sources, own, given, separate, template, saved);
        }

        public PreparedSequences Split(Contents contents)
        {
            (CorpusSources sources, Opened own, Opened? given, Opened? separate, string? template, SavedFormat saved) = contents;
            Sides sides = own.Text is null ? SplitRows(own.Rows!, sources, given?.Rows) : SplitText(own.Text, sources);
            Side training = sides.Training;
            Side test = separate is null ? sides.Test ?? training : CreateTestSide(sources.Test!, separate);
            if (training.Sequences == 0 || test.Sequences == 0)
            {
                throw new InvalidDataException(
                    $"{data.Path} is too small to train on one part and test on another: add data, or pass --test-data");
            }

            (SplitAudit audit, Side? unseen) = RunAudit(own, sides, separate);
            Side? validation = given is null ? sides.Validation : CreateWholeSide(given);
            if (validation is { Sequences: 0 }) validation = null;
            if (validates && validation is null) notices.Add(ExplainMissingValidation());

            CorpusSplit trained = training.Place(null);
            CorpusSplit tested = test.Place(ChooseScored(test, sources));
            CorpusSplit? validated = PlaceAll(validation);
            CorpusSplit? unseenTest = PlaceAll(unseen);
            DataReport report = Describe(own.Findings.Format, training, validation, test);
            return new(own.Findings.Format, trained, tested, report, endTokens, template)
            {
                Validation = validated,
                Audit = audit,
                Context = context,
                MeanPrompt = (int)((training.Tokens - training.Learned) / training.Sequences),
                Saved = saved,
                HeldOut = sources.DescribeHeldOut(sources.Training.IsText, Request),
                UnseenTest = unseenTest,
            };
        }

        private static CorpusSplit? PlaceAll(Side? side) => side is { Sequences: > 0 and var all } ? side.Place(new(all, all)) : null;

        private (SplitAudit Audit, Side? Unseen) RunAudit(Opened own, Sides sides, Opened? separate)
        {
            if (TestsOnTraining) return (SplitAudit.OfTrainingData, null);
            if (separate is null || (separate.Text is null) == (own.Text is null)) return sides.Audit(separate);
            return (SplitAudit.OfIncomparable(own.Name, separate.Name, Request), null);
        }

        // One declared group may be far more than was planned.
        private EvenSample ChooseScored(Side test, CorpusSources sources)
        {
            bool mayBeTooLong = data.GroupColumn is not null || !options.Rules.SharesHoldOut;
            bool isSampled = mayBeTooLong && sources.Test is null && data.ValidationSplit is null;
            var scored = EvenSample.OfTokens(test.Sequences, test.Tokens, isSampled ? options.Corpus.MaxScoredTokens : null);
            notices.AddRange(scored.Describe("sequences"));
            return scored;
        }

        private Notice ExplainMissingValidation() => TestsOnTraining
            ? new(NoticeCode.DuplicateLeakage,
                "--test-data is the training data, so nothing is held out: the last step is saved, and the test loss is too low")
            : new(NoticeCode.ScoreCaveat, $"{data.Path} is too small to validate on a part of it, so the last step is saved");

        private Opened Open(CorpusFiles files)
        {
            bool isJoined = finder.JoinsRows(files);
            (TokenCorpus corpus, TokenFindings findings) = isJoined ? tokenizer.OpenJoined(files) : tokenizer.Open(files);
            notices.AddRange([.. files.Notices, .. findings.Notices]);
            endTokens.UnionWith(findings.EndTokens);
            return files.IsText || isJoined
                ? new(files.Name, findings, PlainText.Open(files.Name, corpus, tokenizer.Spelling, options.Corpus), Rows: null)
                : new(files.Name, findings, Text: null, ExampleShare.Read(files.Name, corpus));
        }

        private HeldOutShares PlanShares(TokenCorpus corpus, CorpusSources sources) =>
            sources.PlanShares(corpus.Length, validates && !TestsOnTraining, Request, options.Corpus.MaxScoredTokens);

        private Sides SplitText(PlainText text, CorpusSources sources)
        {
            if (data.GroupColumn is { } column)
            {
                throw new InvalidDataException(
                    $"--group-column '{column}' does not apply to {text.Name}, which is plain text: put its documents into a table's "
                    + "'text'");
            }

            HeldOutShares shares = PlanShares(text.Corpus, sources);
            double curveShare = Math.Max(CurveShare, (double)FewestCurveTokens / text.Corpus.Length);
            bool isGiven = data is { TestData: not null, ValidationSplit: not null };
            if (data.JoinsDocuments && !isGiven && shares.Validation > curveShare) shares = shares with { Validation = curveShare };
            long remaining = text.Corpus.Length;
            if (shares.Test is { } share) remaining = HoldOut.Of(share).LatestTokens(remaining, FewestTokensToScore);
            if (remaining < FewestTokensToValidate) shares = shares with { Validation = null };
            var sides = TextSides.Split(text, shares, FewestTokensToScore, Request);
            return new(CreateSide(sides.Training), CreateSide(sides.Validation), CreateSide(sides.Test), Audit);

            (SplitAudit Audit, Side? Unseen) Audit(Opened? separate)
            {
                if (separate?.Text is not { } other) return (TextOverlap.Audit(text, text, sides.Test!, Request).Audit, null);
                (SplitAudit audit, TextSelection? unseen) = TextOverlap.Audit(text, other, TextSelection.OfAll(other.Corpus), Request);
                return (audit, CreateSide(unseen));
            }
        }

        private Sides SplitRows(ExampleShare rows, CorpusSources sources, ExampleShare? givenValidation)
        {
            HeldOutShares shares = PlanShares(rows.Corpus, sources);
            rows = rows.Split(shares, Request, givenValidation?.Keys);
            Side? tested = shares.Test is null ? null : CreateSide(rows, RowRole.Test);
            Side? validated = shares.Validation is null ? null : CreateSide(rows, RowRole.Validation);
            return new(CreateSide(rows, RowRole.Training), validated, tested, Audit);

            (SplitAudit Audit, Side? Unseen) Audit(Opened? separate)
            {
                SplitAudit audit = rows.Audit(separate?.Rows, Request);
                if (separate?.Rows is not { } others || audit.Seen is not { } seen) return (audit, null);
                RowRole[] roles = Array.ConvertAll(seen, static isSeen => isSeen ? RowRole.LeftOut : RowRole.Test);
                return (audit, CreateSide(others with { Roles = roles }, RowRole.Test));
            }
        }

        // Test documents are joined only for the audit. Each is scored alone, as skein evaluate does.
        private Side CreateTestSide(CorpusFiles files, Opened opened)
        {
            if (files.IsText || opened.Text is null) return CreateWholeSide(opened);
            TokenCorpus rows = tokenizer.Open(files).Corpus;
            return CreateSide(ExampleShare.Read(files.Name, rows), RowRole.Training);
        }

        private Side CreateWholeSide(Opened files) =>
            files.Text is null ? CreateSide(files.Rows!, RowRole.Training) : CreateSide(TextSelection.OfAll(files.Text.Corpus));

        // Full windows leave no room for packing.
        [return: NotNullIfNotNull(nameof(text))]
        private Side? CreateSide(TextSelection? text)
        {
            if (text is null) return null;
            var windows = new TokenWindows(text, context, KeepsRest: true);
            long tokens = text.Length - 1;
            return new(windows.Count, tokens, tokens, scored =>
            {
                CorpusSplit placed = windows.Place(scored, isLarge, options.Corpus);
                return isLarge || scored is not null ? placed : placed with { Checksum = ComputeChecksum(placed) };
            });
        }

        private Side CreateSide(ExampleShare rows, RowRole role)
        {
            (IndexedSequence[] own, long ownLearned) = rows.ListSequences(role);
            long learned = Group.Total(ownLearned);
            long sequences = Group.Total(own.Length);
            long tokens = Group.Total(own.Sum(static sequence => sequence.Length - 1L));
            return new(sequences, tokens, learned, scored =>
            {
                var index = new SequenceIndex(own, options.Corpus);
                if (scored is not null) index = index.Keep(scored);
                if (data.IsPacked) index = index.Pack(isLarge, pool => SequencePacking.Pack(pool, context));
                return index.Place(rows.Corpus, isLarge, isTest: scored is not null);
            });
        }

        // That of the same windows as examples, which stored checkpoints have.
        private uint ComputeChecksum(CorpusSplit windows)
        {
            uint checksum = 0;
            long bytes = 0;
            foreach (long window in windows.ListShare(int.MaxValue, Group))
            {
                int[] tokens = windows.Corpus.Read(windows.RangesOf(window)[0]);
                checksum = CorpusSplit.ComputeChecksum(tokens, tokens.Length - 1, checksum);
                bytes += (tokens.Length + 1) * sizeof(int);
            }

            return CorpusSplit.JoinChecksums(Group, checksum, bytes);
        }

        private DataReport Describe(string format, Side training, Side? validation, Side test)
        {
            string validated = validation is null ? "" : $", {validation.Sequences:N0} validation";
            string split = TestsOnTraining ? "" : $"training{validated} and {test.Sequences:N0} held-out ";
            string learned = training.Learned == training.Tokens ? "all" : $"{training.Learned:N0} in the answers";
            return new(
            [
                $"{data.Path}: {training.Sequences:N0} {split}sequences of up to {context:N0} tokens",
                $"  {"model",-11} {model.Folder} ({model.ModelType})",
                $"  {format,-11} {training.Tokens:N0} training tokens, with a loss on {learned}",
            ], notices);
        }
    }
}
