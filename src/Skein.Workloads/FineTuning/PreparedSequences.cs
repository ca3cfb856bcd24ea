using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Workloads.Language;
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
    /// <summary>The samples that choose the step to keep; null if there are none.</summary>
    public CorpusSplit? Validation { get; private init; }

    /// <summary>Whether the user's test data repeats training rows. Of plain text, only a shared file is found.</summary>
    public bool TestsOnTrainingRows { get; private init; }

    /// <summary>The other rows of such test data; null if there are none.</summary>
    public CorpusSplit? UnseenTest { get; private init; }

    /// <summary>Tokenizes and splits the data. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad or too small, or the chat template is missing or unsupported.</exception>
    public static PreparedSequences Prepare(PretrainedModel model, LanguageData data, FineTuningOptions options) =>
        new Preparation(model, data, FineTuningWorkload.ContextOf(model, options), options, options.Rules.ValidatesFineTunes).Run();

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

    /// <summary>The sides of some files, with their rows unless they are plain text. A side that was not asked for is null.</summary>
    private sealed record Sides(TokenFindings Findings, Side Training, Side? Validation, Side? Test, ExampleShare? Rows);

    private sealed class Preparation(PretrainedModel model, LanguageData data, int context, FineTuningOptions options, bool validates)
    {
        private const int FewestRowsToValidate = 10, FewestTokensToValidate = 200;

        // A large corpus is validated many times, so its validation split is smaller than its test sample.
        private const int TestTokensPerValidationToken = 8;

        private readonly HoldOut holdOut = HoldOut.Of(data.ValidationSplit ?? HoldOut.DefaultShare, data.Seed);
        private readonly SequenceTokenizer tokenizer = new(model, data, context, options);
        private readonly List<Notice> notices = [];
        private readonly SortedSet<int> endTokens = [];
        private bool isLarge;

        private ReadingGroup Group => options.Corpus.Group;

        private ExampleGroups? DeclaredGroups => field ??= data.GroupColumn is { } column ? new(column, Group, notices) : null;

        public PreparedSequences Run()
        {
            if (model.Tokenizer.Difference is { } difference) notices.Add(NoticeCode.TokenizerDifference, difference);
            CorpusFiles files = Find(data.Path);
            CorpusFiles? testFiles = data.TestData is { } path && path != data.Path ? Find(path) : null;
            files = files.ChooseTraining(testFiles, keepsAll: !files.IsText && !options.Rules.StreamsCorpora);
            notices.AddRange(files.NoteUnusedOptions(data.Given, testFiles));
            // No earlier release read a large text, so no stored run has another order of one.
            isLarge = files.Bytes > options.Corpus.MostSmallBytes && (files.IsText || options.Rules.StreamsCorpora);

            bool testsOnTraining = data.TestData == data.Path;
            Sides sides = Open(files, data.TestData is null ? holdOut : null, validates && !testsOnTraining);
            // Before the test data, which must not decide the model's format.
            string? template = tokenizer.TemplateSource;
            if (data.ChatTemplateFile is not null && !sides.Findings.UsedTemplate)
            {
                notices.Add(NoticeCode.OptionEffect, $"{data.Path} has no conversations for --chat-template to format");
            }

            Sides? separate = testFiles is null ? null : Open(testFiles, split: null, holdsOutValidation: false);
            Side training = sides.Training;
            Side test = sides.Test ?? separate?.Training ?? training;
            if (training.Sequences == 0 || test.Sequences == 0)
            {
                throw new InvalidDataException(
                    $"{data.Path} is too small to train on one part and test on another: add data, or pass --test-data");
            }

            bool comparesRows = sides.Rows is not null && (sides.Test is not null || separate?.Rows is not null);
            bool[] haveCopies = comparesRows ? sides.Rows!.FindCopies(separate?.Rows) : [];
            bool hasCopies = comparesRows && WarnOfCopies(haveCopies);
            bool overlaps = separate?.Rows is not null && (hasCopies || DeclaredGroups?.SeenTestRows is not null);
            CorpusSplit? unseen = overlaps ? PlaceUnseen(separate!.Rows!, haveCopies) : null;
            Side? validation = sides.Validation is { Sequences: > 0 } ? sides.Validation : null;
            if (validates && validation is null) notices.Add(ExplainMissingValidation(testsOnTraining));
            int? mostScored = data is { TestData: null, ValidationSplit: null } ? options.Corpus.MostScoredTokens : null;
            var scored = EvenSample.OfTokens(test.Sequences, test.Tokens, mostScored);
            notices.AddRange(scored.Describe("sequences"));
            CorpusSplit trained = training.Place(null);
            CorpusSplit tested = test.Place(scored);
            CorpusSplit? validated = validation?.Place(new(validation.Sequences, validation.Sequences));
            DataReport report = Describe(sides.Findings.Format, training, validation, test);
            return new(sides.Findings.Format, trained, tested, report, endTokens, template)
            {
                Validation = validated,
                TestsOnTrainingRows = testsOnTraining || overlaps || files.IsAlsoTested,
                UnseenTest = unseen,
            };
        }

        /// <summary>Returns whether any test row has a copy in training. Collective.</summary>
        private bool WarnOfCopies(bool[] haveCopies)
        {
            long testRows = Group.Total(haveCopies.Length);
            long copies = Group.Total(haveCopies.Count(static hasCopy => hasCopy));
            if (copies == 0) return false;
            notices.Add(NoticeCode.DuplicateLeakage,
                $"{copies:N0} of {testRows:N0} held-out examples have a copy in training, so the test loss is too low");
            return true;
        }

        private CorpusSplit? PlaceUnseen(ExampleShare testRows, bool[] haveCopies)
        {
            bool[]? haveSeenGroups = DeclaredGroups?.SeenTestRows;
            testRows.SetAsideUnseen([.. haveCopies.Select((hasCopy, row) => hasCopy || haveSeenGroups?[row] == true)]);
            Side unseen = CreateSide(testRows, RowRole.Test);
            return unseen.Sequences == 0 ? null : unseen.Place(new(unseen.Sequences, unseen.Sequences));
        }

        private Notice ExplainMissingValidation(bool testsOnTraining) => testsOnTraining
            ? new(NoticeCode.DuplicateLeakage,
                "--test-data is the training data, so nothing is held out: the last step is saved, and the test loss is too low")
            : new(NoticeCode.ScoreCaveat, $"{data.Path} is too small to validate on a part of it, so the last step is saved");

        // Earlier releases read everything but one plain file as a table, also a folder of CSV files that end in .txt.
        private CorpusFiles Find(string path)
        {
            CorpusFiles files = CorpusFiles.Find(path, IsNameOfText, Group);
            if (!files.IsText || files.IsPlainFile) return files;
            bool wasTable = Group.Run(() => Group.Rank == 0 && StartsWithExamples(path))[0];
            if (!wasTable) return files;
            if (!options.Rules.StreamsCorpora) return Group.Together(() => CorpusFiles.OfTable(path));
            notices.Add(NoticeCode.UnusedContent,
                $"{path} starts with a table of examples, but is learned as plain text; rename its files to .csv or .jsonl");
            return files;

            static bool IsNameOfText(string name) => CorpusFiles.HasTextExtension(name) || FileFormats.ExtensionOf(name) == "";
        }

        private bool StartsWithExamples(string path)
        {
            try
            {
                DataFile[] first = [.. CorpusFiles.OfTable(path).Files.Where(static file => file.Length > 0).Take(1)];
                ExampleReader.Open(Table.FromFiles(path, first, data.Table), hasTemplate: false, prefersTemplate: false);
                return true;
            }
            catch (Exception error) when (error is InvalidDataException or FileNotFoundException)
            {
                return false;
            }
        }

        private Sides Open(CorpusFiles files, HoldOut? split, bool holdsOutValidation)
        {
            (TokenCorpus corpus, TokenFindings findings) = tokenizer.Open(files, split?.Share ?? 0);
            notices.AddRange([.. files.Notices, .. findings.Notices]);
            endTokens.UnionWith(findings.EndTokens);
            DeclaredGroups?.Add(files, corpus);
            HoldOut? validation = holdsOutValidation ? PlanValidation(corpus) : null;
            return files.IsText ? SplitText(corpus, findings, split, validation) : SplitRows(corpus, findings, split, validation);
        }

        private HoldOut PlanValidation(TokenCorpus corpus)
        {
            double mostTokens = (double)options.Corpus.MostScoredTokens / TestTokensPerValidationToken;
            return HoldOut.Of(Math.Min(HoldOut.DefaultShare, mostTokens / corpus.Length), data.Seed);
        }

        private Sides SplitText(TokenCorpus corpus, TokenFindings findings, HoldOut? test, HoldOut? validation)
        {
            var training = new TokenWindows(corpus, context, KeepsRest: true);
            Side? tested = test is null ? null : SetAside(test);
            Side? validated = validation is null || training.End < FewestTokensToValidate ? null : SetAside(validation);
            return new(findings, CreateSide(training), validated, tested, Rows: null);

            Side SetAside(HoldOut share)
            {
                (training, TokenWindows heldOut) = training.Split(share, least: 2);
                return CreateSide(heldOut);
            }
        }

        private Sides SplitRows(TokenCorpus corpus, TokenFindings findings, HoldOut? test, HoldOut? validation)
        {
            var rows = new ExampleShare(corpus, Group);
            Side? tested = test is null ? null : SetAside(RowRole.Test, test);
            long remaining = rows.CountRows(RowRole.Training);
            Side? validated = validation is null || remaining < FewestRowsToValidate ? null : SetAside(RowRole.Validation, validation);
            long leftOut = rows.CountRows(RowRole.LeftOut);
            if (leftOut > 0)
            {
                notices.Add(NoticeCode.Duplicates,
                    $"{Plural.Count(leftOut, "example repeats", "examples repeat")} a held-out one of another group, and "
                    + $"{Plural.Choose(leftOut, "is", "are")} not trained on");
            }

            return new(findings, CreateSide(rows, RowRole.Training), validated, tested, rows);

            Side SetAside(RowRole role, HoldOut share)
            {
                rows.SetAside(role, share, keepsCopiesTogether: validates, DeclaredGroups);
                return CreateSide(rows, role);
            }
        }

        // Full windows leave no room for packing.
        private Side CreateSide(TokenWindows windows)
        {
            long tokens = windows.End - windows.Start - 1;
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
            string split = data.TestData == data.Path ? "" : $"training{validated} and {test.Sequences:N0} test ";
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
