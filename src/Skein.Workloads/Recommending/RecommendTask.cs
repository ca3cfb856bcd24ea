using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Shares;
using Skein.Training.Checkpointing;
using Skein.Workloads.Recovery;
using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Recommending;

/// <summary>Recommends items to users, from a table of clicks or purchases.</summary>
internal sealed class RecommendTask : LearningTask
{
    public const string Model = "als";

    private const string UserOption = "--user-column", ItemOption = "--item-column";

    // A worker that joins receives the outline as one message, with the items twice, and any of their characters may be escaped.
    private const int LargestKeptCatalog = 128 << 20;

    public override TaskTraits Traits { get; } = new TaskTraits(
        ModelTasks.Recommend, "--task recommend reads a user, an item, a weight and a time, and takes no gradient steps")
    {
        Goals = [ModelTasks.Recommend],
        HasOwnSplit = true,
        Options =
        [
            UserOption, ItemOption, "--target", "--time-column", "--test-data", "--validation-split", "--skip-bad-rows", "--local-data",
            .. TableOptions.Flags, "--factors", "--iterations", "--confidence", "--regularization", "--fit-workers",
        ],
        Metrics = [new(RankingScore.Ndcg, Maximizes: true), new(RankingScore.Recall, Maximizes: true)],
        Partition = "users",
        PreprocessingKind = RecommenderInput.Name,
        Files = [CatalogFile.Name],
    }.WithLearner(Model, "iterations");

    /// <summary>Reads and splits a job's data as training does. The second result has notes about the choice of files.</summary>
    /// <exception cref="InvalidDataException">The data is bad.</exception>
    public static (InteractionLog Log, IReadOnlyList<Notice> Notices) Open(TaskOptions options)
    {
        RecommenderInput? initial = options.Initial is { } model ? RecommenderInput.Of(model.Description) : null;
        InteractionColumns columns = ColumnsOf(options);
        HoldOut holdOut = HoldOutOf(options);
        OpenedTables files = OpenFiles(options);
        Table table = files.Training;
        options.Group.CheckSame(table.Name, files.Test is null ? "no test files" : "test files");
        // Only the notation of a time needs a pass of its own.
        Table share = table.ShareOf(options.Group, keepsColumns: columns.Time is not null);
        RowLimit.CheckDeclaredPerRank(share);
        var data = new InteractionTable(share, columns);
        InteractionTable? test = files.Test?.ShareOf(options.Group, keepsColumns: false) is not { } separate
            ? null
            : new(separate, columns with { Weight = columns.Weight is null ? null : separate.FindColumn(columns.Weight), Time = null });
        bool holdsOut = test is null || options.ValidationMetrics;
        string[] known = initial?.ReadCatalog(options.Initial!.Folder) ?? [];
        var log = new InteractionLog(data, test, holdsOut ? holdOut : null, known, initial?.LearnedUntilIn(data), options.Decisions);
        if (holdsOut || options.ValidationSplit is null) return (log, files.Notices);
        Notice unused = new(NoticeCode.UnusedOption, "--validation-split holds nothing out: with test data, a recommender learns all rows");
        return (log, [.. files.Notices, unused]);
    }

    public override bool Claims(TaskOptions options) => options.Goal is { } goal
        ? goal == Name
        : (options.UserColumn ?? options.ItemColumn) is not null;

    public override Workload? Check(TaskOptions options)
    {
        ColumnsOf(options);
        if (options.Threshold is not null) throw DecisionThresholds.Unusable(null);
        return null;
    }

    public override KeptData CreateKeptData() => new KeptRecords<InteractionOutline>();

    public override TaskData Prepare(TaskOptions options)
    {
        // The run stores its values before the fit begins.
        AlsLearner.CountSteps(options);
        AlsLearner.ChooseFirstRegularization(options);
        (InteractionOutline outline, InteractionShard shard) = RecoverOrRead(options);
        long maxUsers = options.Group.Concat(shard.Users.Length).Max();
        if (maxUsers * outline.Factors > Array.MaxLength)
        {
            throw new InvalidDataException(
                $"a worker's {maxUsers:N0} users with {outline.Factors} factors each exceed 8 GiB: add workers, or lower --factors");
        }

        var report = new DataReport(outline.Lines, outline.Notices) { Columns = outline.Columns };
        return new RecommendData(this, options, outline, shard) { Report = report };
    }

    public override IReadOnlyDictionary<string, object?> OptionsFixedBy(InitialModel initial)
    {
        InteractionColumns columns = RecommenderInput.Of(initial.Description).Columns;
        Dictionary<string, object?> options = new()
        {
            ["--task"] = Name,
            [UserOption] = columns.User,
            [ItemOption] = columns.Item,
            ["--factors"] = RecommenderOptions.Of(initial.Description).Constants.Factors,
        };
        if (columns.Weight is not null) options["--target"] = columns.Weight;
        return options;
    }

    public override ILearner Fit(LearnerContext context) => new AlsLearner(context);

    public override FitCost? MeasureFit(TaskData data) => AlsCost.Measure((RecommendData)data, AlsLearner.CountSteps(data.Options));

    public override ModelDescription Calibrate(ScoreContext context) =>
        context.Description with { Architecture = new(Name, Model, ToJson(((RecommendData)context.Data).Chosen)) };

    public override TaskScore Score(ScoreContext context) => ((RecommendData)context.Data).Scores![context.Purpose];

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new RecommenderModel(RecommenderInput.Of(description).Items, RecommenderOptions.Of(description).Constants.Factors);

    public override nn.Module<Tensor, Tensor>? Load(string folder, ModelDescription description)
    {
        if (!RecommenderInput.HasCatalogFile(description)) return null;
        var model = RecommenderModel.Of(description, folder);
        try
        {
            SafeTensors.Load(Path.Combine(folder, ModelFolder.WeightsFile), model);
            return model;
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    public override void Write(ModelToSave saved)
    {
        if (!RecommenderInput.HasCatalogFile(saved.Description))
        {
            base.Write(saved);
            return;
        }

        string[] catalog = (saved.Model as RecommenderModel)?.Catalog
            ?? throw new ArgumentException($"the items of this recommender are in its {CatalogFile.Name}: save the module, not its state");
        JsonObject fields = saved.Description.ToFields();
        ModelFiles.Write(saved.Folder, fields, saved.State(), saved.Model, AddCatalog, saved.Obsolete);

        // The description is written after the further files.
        void AddCatalog(string staged) => fields["preprocessing"]!["items_sha256"] = CatalogFile.Write(staged, catalog);
    }

    public override Predictor CreatePredictor(string folder, ModelDescription description, nn.Module<Tensor, Tensor> module) =>
        new RecommendPredictor(description, RecommenderModel.RankerOf(description, module), module);

    private static OpenedTables OpenFiles(TaskOptions options)
    {
        TableOptions reading = options.Initial is { } model
            ? RecommenderInput.Of(model.Description).Follow(options.Reading)
            : InteractionTable.Verbatim(options.Reading);
        var plan = new TablePlan(new ColumnRoles(ColumnsOf(options).Item))
        {
            Source = new(options.Data, options.TestData, reading with { DefersOpening = true }),
            ValidationSplit = HoldOutOf(options).Share,
        };
        return SplitFiles.Open(plan, options.Progress);
    }

    private static (InteractionOutline Outline, InteractionShard Shard) RecoverOrRead(TaskOptions options)
    {
        var kept = (KeptRecords<InteractionOutline>?)options.Kept;
        if (kept?.Recover(options, ListTables) is var (known, users))
        {
            return (known, InteractionShard.Unpack(users, hasUnsplit: known.Log.LearnsHeldOut));
        }

        (InteractionLog log, IReadOnlyList<Notice> notices) = Open(options);
        InteractionOutline outline = CreateOutline(options, log, notices);
        if (CatalogFile.CountBytes(log.Items) <= LargestKeptCatalog) kept?.Keep(outline, log.Shard.Pack(), options);
        return (outline, log.Shard);

        Table[] ListTables()
        {
            OpenedTables files = OpenFiles(options);
            return files.Test is null ? [files.Training] : [files.Training, files.Test];
        }
    }

    private static InteractionOutline CreateOutline(TaskOptions options, InteractionLog log, IReadOnlyList<Notice> fileNotices)
    {
        int usualWidth = options.Resolved.Choose("factors", AlsSearch.FactorsOf(log.Summary));
        int width = options.Factors ?? usualWidth;
        if (log.Rows == 0) throw new InvalidDataException($"{log.Data.Table.Name} has no interactions");
        string[] copied = [log.Data.Columns.User, log.Data.Columns.Item];
        if (copied.Intersect([RecommendPredictor.RankColumn, RecommendPredictor.ScoreColumn]).FirstOrDefault() is { } taken)
        {
            throw new InvalidDataException($"the predictions have a column '{taken}' of their own: rename that of {log.Data.Table.Name}");
        }

        double? learnedBefore = options.Initial is { } initial ? RecommenderInput.Of(initial.Description).LearnedUntilIn(log.Data) : null;
        RecommenderModel.CheckSize(log.Items.Length, width);
        bool needsFile = CatalogFile.IsNeeded(log.Catalog);
        var input = new RecommenderInput(log.Data.Columns, log.HeldOut ?? HoldOutOf(options), needsFile ? [] : log.Catalog)
        {
            ItemCount = needsFile ? log.Catalog.Length : null,
            Reading = log.Data.Table.RecordReading([]).ToJson(),
            HasTestData = log.Test is not null,
            LearnedUntil = learnedBefore > log.Latest ? learnedBefore : log.Latest,
        };
        string digest = $"{log.Checksum:x16} {log.Catalog.Length} {width} {input.HoldOut} {log.Data.Columns.Time} {log.Test is null}";
        Notice[] notices =
        [
            .. fileNotices, .. log.Notices(isTrained: true), .. CheckSplit(options, log), .. CheckExport(log.Catalog, width),
            .. log.WeightWarnings,
        ];
        InteractionColumns columns = log.Data.Columns;
        (string?, string)[] uses = [(columns.User, "user"), (columns.Item, "item"), (columns.Weight, "weight"), (columns.Time, "time")];
        var usage = ColumnUsage.Of(log.Data.Table, uses, options.Ignore);
        return new(log.Summary, ToJson(input), width, digest, [.. Describe(log)], notices, usage);
    }

    private static InteractionColumns ColumnsOf(TaskOptions options)
    {
        return new(
            options.UserColumn ?? throw Missing(UserOption, "users"), options.ItemColumn ?? throw Missing(ItemOption, "items"),
            options.Target, options.TimeColumn);

        ArgumentException Missing(string option, string what) =>
            new($"--task recommend needs {option} with the column of {options.Data} that names the {what}");
    }

    private static HoldOut HoldOutOf(TaskOptions options) => new(options.ValidationSplit ?? HoldOut.DefaultShare, options.Seed);

    private static JsonObject ToJson<T>(T value) => JsonSerializer.SerializeToNode(value, ModelDescription.Json)!.AsObject();

    private static IEnumerable<string> Describe(InteractionLog log)
    {
        (InteractionColumns columns, string name) = (log.Data.Columns, log.Data.Table.Name);
        yield return $"{name}: {log.Rows:N0} interactions of {log.Summary.Users:N0} users with {log.Catalog.Length:N0} items"
            + (log.Test is null ? "" : $"; {log.Test.Table.Name}: {log.TestRows:N0} test interactions");
        if (columns.Weight is not null) yield return $"  {"weight",-11} {columns.Weight} (median {log.TypicalWeight:G5})";
    }

    private static IEnumerable<Notice> CheckExport(string[] catalog, int width)
    {
        long bytes = RecommenderModel.CountExportBytes(catalog, width);
        const string Remedy = "lower --factors, shorten the items' names, or drop rare items";
        if (ExportLimit.Check(bytes, $"its {catalog.Length:N0} items", Remedy) is { } note) yield return note;
    }

    private static IEnumerable<Notice> CheckSplit(TaskOptions options, InteractionLog log)
    {
        InteractionColumns columns = log.Data.Columns;
        if (columns.Weight is not null && log.Test is { Columns.Weight: null })
        {
            yield return new(NoticeCode.MissingValues,
                $"{log.Test.Table.Name} has no column '{columns.Weight}', so all of its interactions are to be found");
        }

        if (log.Test is not null && columns.Time is not null && !options.ValidationMetrics)
        {
            yield return new(
                NoticeCode.UnusedColumn, $"'{columns.Time}' is not used, because the test data replaces the latest interactions");
        }

        if (options.Initial is not { } initial || log.Test is not null || log.HoldsOutOnlyNewer) yield break;
        RecommenderInput before = RecommenderInput.Of(initial.Description);
        HoldOut now = HoldOutOf(options);
        bool areRandom = columns.Time is null && before is { Columns.Time: null, HasTestData: false };
        if (areRandom && before.HoldOut.Seed == now.Seed && before.HoldOut.Share >= now.Share) yield break;
        yield return new(NoticeCode.AlreadyTrained,
            "the initial model may have been trained on the interactions that are held out now, so the metrics of both "
            + "models may be too good: pass new interactions as --test-data");
    }
}
