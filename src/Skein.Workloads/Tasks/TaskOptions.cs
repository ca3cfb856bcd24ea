using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Tables.Inference;
using Skein.Preprocessing.Records;
using Skein.Workloads.Migrations;

namespace Skein.Workloads.Tasks;

/// <summary>A job as a task sees it. Training and export open the data from the same values, so they hold out the same rows.</summary>
internal sealed record TaskOptions
{
    private const int LargestJob = 16 << 20, MaxNames = 40;

    /// <summary>The options that <see cref="PlanTable"/> uses.</summary>
    public static IReadOnlyList<string> OfTables { get; } =
        ["--target", "--test-data", "--validation-split", "--ignore", "--column", "--skip-bad-rows", "--positive", .. TableOptions.Flags];

    /// <summary>The further options of a task whose rows <see cref="SplitStage"/> divides.</summary>
    public static IReadOnlyList<string> OfSplits { get; } = ["--group-column", "--time-column", "--folds"];

    /// <summary>The further options of a task that predicts a column of a table from the others.</summary>
    public static IReadOnlyList<string> OfGoals { get; } = ["--weight-column", "--metric", "--refit", "--allow-negative"];

    /// <summary>The path of the training data; empty for a named workload.</summary>
    [JsonPropertyName("workload")]
    public string Data { get; init; } = "";

    /// <summary>The flags of the options that are set, for naming one in a refusal.</summary>
    public IReadOnlyList<string> Given { get; init; } = [];

    // JobSpec documents these options. Each is named after its key in job.json.
    [JsonPropertyName("task")]
    public string? Goal { get; init; }
    public string? Model { get; init; }
    public string? Strategy { get; init; }
    public string? Target { get; init; }
    public string? TestData { get; init; }
    public double? ValidationSplit { get; init; }
    public bool ValidationMetrics { get; init; }
    public long Seed { get; init; }
    public int? DataRules { get; init; }
    public bool LocalData { get; init; }
    public bool SkipBadRows { get; init; }
    public string? GroupColumn { get; init; }
    public string? TimeColumn { get; init; }
    public int? Folds { get; init; }
    public bool Refit { get; init; }
    public IReadOnlyList<string> Ignore { get; init; } = [];
    public IReadOnlyList<string> Column { get; init; } = [];
    public string? WeightColumn { get; init; }
    public string? Metric { get; init; }
    public string? Positive { get; init; }
    public float? Threshold { get; init; }
    public bool AllowNegative { get; init; }
    public string? Separator { get; init; }
    public string? Decimal { get; init; }
    public string? DateOrder { get; init; }
    public string? Header { get; init; }
    public string? Encoding { get; init; }
    public string? Sheet { get; init; }
    public string? Missing { get; init; }
    public string? Quote { get; init; }
    public string? Escape { get; init; }
    public int? Window { get; init; }
    public int? Horizon { get; init; }
    public string? Frequency { get; init; }
    public string? PerPeriod { get; init; }
    public IReadOnlyList<string> KnownColumns { get; init; } = [];
    public int? Trees { get; init; }
    public IReadOnlyList<string> TreeOption { get; init; } = [];
    public string? TimeLimit { get; init; }
    public double? FalseAlarmRate { get; init; }
    public string? UserColumn { get; init; }
    public string? ItemColumn { get; init; }
    public int? Factors { get; init; }
    public int? Iterations { get; init; }
    public double? Confidence { get; init; }
    public double? Regularization { get; init; }
    public int? ImageSize { get; init; }

    public string? PixelRange { get; init; }
    public string? ImageColumn { get; init; }
    public string? Augment { get; init; }
    public string? Text { get; init; }
    public string? Tokenizer { get; init; }
    public string? ModelSize { get; init; }
    public string? Tokens { get; init; }
    public int? Vocabulary { get; init; }
    public int? Context { get; init; }
    public string? ChatTemplate { get; init; }
    public bool Packing { get; init; }
    public int? Lora { get; init; }
    public string? Precision { get; init; }
    public bool SequenceParallel { get; init; }

    /// <summary>The number of fits that give the score before the saved model trains on all rows; null for none.</summary>
    public int? ScoredFits => Folds ?? (Refit ? 1 : null);

    /// <summary>The found columns that choose the scored rows, or null.</summary>
    [JsonIgnore]
    public SplitLeak? Leak { get; init; }

    /// <summary>Whether one more fit scores a random split, for comparison. A study's trials and BERT do without it.</summary>
    public bool HasRandomFit => Leak is not null && Pretrained is null && !ValidationMetrics;

    /// <summary>The number of all fits that precede that of the saved model; null for none.</summary>
    public int? EarlierFits => ScoredFits + (HasRandomFit ? 1 : 0);

    /// <summary>The one of the <see cref="EarlierFits"/> whose held-out rows are the test data, from 0. Null for the job itself.</summary>
    public int? Fold { get; init; }

    /// <summary>The task's choices for its model, which the run stores and repeats. A fold follows its job.</summary>
    [JsonIgnore]
    public ResolvedGroup Resolved { get; init; } = ResolvedGroup.CreateEmpty();

    /// <inheritdoc cref="TableOptions.KeepsEarlierReadings"/>
    [JsonIgnore]
    public bool KeepsEarlierReadings { get => field || Rules.IsOlderThanLatest; init; }

    /// <summary>What the run has decided about its data, which the task follows and adds to; null outside a run.</summary>
    [JsonIgnore]
    public RunDecisions? Decisions { get; init; }

    /// <summary>The version at which <see cref="Data"/> is pinned, if it is a Delta Lake table.</summary>
    public long? DataVersion { get; init; }

    /// <summary>The absolute path of the pretrained model that <c>--model</c> names, or null.</summary>
    public string? Pretrained { get; init; }

    /// <summary>The model that training starts from, or null.</summary>
    [JsonIgnore]
    public InitialModel? Initial { get; init; }

    /// <summary>The processes that prepare the data together.</summary>
    [JsonIgnore]
    public ReadingGroup Group { get; init; } = ReadingGroup.Alone;

    /// <summary>The result of <see cref="LearningTask.CreateKeptData"/> in an elastic job; otherwise null.</summary>
    [JsonIgnore]
    public KeptData? Kept { get; init; }

    /// <summary>The number of workers on this host, and in the whole job.</summary>
    [JsonIgnore]
    public (int Local, int Total) Workers { get; init; } = (1, 1);

    /// <summary>Whether the strategy needs all batches to have the same shape.</summary>
    public bool NeedsFixedShapes { get; init; }

    /// <summary>Whether every rank must be able to read every row, so that datasets cannot be divided.</summary>
    public bool NeedsAllRows { get; init; }

    /// <summary>Whether each rank's share of divided data must be a fair sample of all.</summary>
    [JsonIgnore]
    public bool NeedsAlikeShares { get; init; }

    /// <summary>Whether the strategy gives batch norm the statistics of all ranks if the hosts' own data differs.</summary>
    [JsonIgnore]
    public bool SynchronizesBatchNorm { get; init; }

    /// <summary>Whether each rank loads only its own part of a pretrained model's weights.</summary>
    public bool DefersWeights { get; init; }

    /// <summary>Reads the checksum of the training samples from the checkpoint that the job resumes; returns null without one.</summary>
    [JsonIgnore]
    public Func<uint?>? ReadResumedChecksum { get; init; }

    /// <summary>Takes the number of rows that the current pass over a table has read.</summary>
    [JsonIgnore]
    public Action<long>? Progress { get; init; }

    /// <summary>Takes lines about the progress of long passes over images.</summary>
    [JsonIgnore]
    public Action<string>? ImageProgress { get; init; }

    /// <summary>The most rows of a table that every rank may hold. Tests lower it.</summary>
    [JsonIgnore]
    public int MaxSmallRows { get; init; } = TablePlan.SmallTableRows;

    [JsonIgnore]
    public DataRuleSet Rules => new(DataRules ?? DataRuleSet.LatestVersion);

    [JsonIgnore]
    public TableOptions Reading => ParseFormat().Under(Rules) with
    {
        SkipsDialectDetection = !Rules.DetectsCsvDialect,
        SkipBadRows = SkipBadRows,
        KeepsEarlierReadings = KeepsEarlierReadings,
        Strings = Rules.KeepsDeclaredStrings ? RecordsFile.ReadStrings(Data) : [],
        Times = RecordsFile.ReadTimes(Data),
        DropsOpeningQuotes = !Rules.KeepsOpeningQuotes && !RecordsFile.Is(Data),
    };

    /// <summary>Returns the options of the run that holds a model folder; none if the folder was moved out of its run.</summary>
    /// <exception cref="JsonException">The run's <c>job.json</c> is damaged.</exception>
    public static TaskOptions OfRun(string modelFolder)
    {
        var folder = new DirectoryInfo(Path.TrimEndingDirectorySeparator(Path.GetFullPath(modelFolder)));
        string file = RunFiles.OfModel(folder.Parent?.FullName ?? folder.FullName, RunFiles.Job);
        if (folder.Name != RunFiles.ModelFolder || !File.Exists(file)) return new() { DataRules = DataRuleSet.OfUnmarkedRun.Version };
        var job = JsonElement.Parse(BoundedFile.ReadAllBytes(file, LargestJob));
        TaskOptions run = job.Deserialize<TaskOptions>(ModelDescription.Json) ?? throw new JsonException($"{file} holds no job");
        return run with
        {
            Data = Path.IsPathRooted(run.Data) || LocalPath.SchemeOf(run.Data) is not null ? run.Data : "",
            DataRules = run.DataRules ?? DataRuleSet.OfUnmarkedRun.Version,
            KeepsEarlierReadings = EarlierPlans.KeepsEarlierReadings(job),
            // A retrained model has the columns and the order of classes that its own initial model gave the data.
            Initial = job.TryGetProperty("init_from", out _) ? InitialModel.Open(folder.FullName) : null,
        };
    }

    /// <summary>Checks the options of a table with a target, and returns its plan. A task may adapt it.</summary>
    public TablePlan PlanTable()
    {
        var source = new TableSource(Data, TestData, Reading with { DefersOpening = true });
        var roles = new ColumnRoles(Target ?? throw MissingTarget())
        {
            IsClassification = Goal is null ? null : Goal == ModelTasks.Classification,
            Group = GroupColumn,
            Time = TimeColumn,
            Weight = WeightColumn,
            Ignored = Ignore,
            Types = ColumnTypes.ParseOverrides(Column),
        };
        bool isRandomFit = HasRandomFit && Fold == ScoredFits;
        int? folds = isRandomFit ? null : Folds;
        return new(roles)
        {
            Source = source,
            Rules = Rules,
            ValidationSplit = ValidationSplit,
            Folds = folds,
            Refit = Refit && folds is null,
            Leak = isRandomFit ? null : Leak,
            Fold = Fold,
            Seed = Seed,
            MaxSmallRows = MaxSmallRows,
            Window = Window,
            PositiveLabel = Positive,
            Metric = Metric,
            Threshold = Threshold,
            FloorsAtZero = ChooseFloor(),
            Initial = Initial?.Table,
            InitialTarget = Initial?.Description.ReadTarget(),
        };
    }

    /// <summary>Returns whether a model of a target that was never negative predicts at least 0. A stored run keeps its choice.</summary>
    public bool ChooseFloor() => Resolved.Choose("floor-at-zero", true) && !AllowNegative;

    /// <summary>Returns whether readings rest on the evidence of whole columns. A stored run keeps its choice.</summary>
    public bool ChooseColumnEvidence() => Resolved.Choose(EarlierPlans.ColumnEvidence, true);

    /// <summary>
    /// Whether a language model refuses a table's markup and answers that its template would lose, and formats no prompt twice. A stored
    /// run keeps its choice.
    /// </summary>
    public bool ChecksExamples() => Resolved.Choose("checks-examples", true);

    /// <summary>Opens the files of a plan, with this job's progress and threads.</summary>
    public OpenedTables OpenTables(TablePlan plan) => SplitFiles.Open(plan, Progress, prefetches: HasSpareCore());

    /// <summary>Returns whether a file's name suggests prose rather than a table.</summary>
    public static bool MayBePlainText(string data) => Path.GetExtension(data) is ".txt" or ".md";

    private TableOptions ParseFormat() =>
        TableOptions.Parse(Separator, Decimal, DateOrder, Header, Encoding, Sheet, Missing).WithQuoting(Quote, Escape);

    // A process that prepares the data for all local workers may use their threads, since they wait for it.
    private bool HasSpareCore()
    {
        int threads = int.TryParse(Environment.GetEnvironmentVariable("OMP_NUM_THREADS"), out int given) ? given : int.MaxValue;
        return Math.Min((long)threads * Workers.Local, Environment.ProcessorCount) > (Group.Size > 1 ? Workers.Local : 1);
    }

    private ArgumentException MissingTarget()
    {
        string text = MayBePlainText(Data) ? $"; for plain text, pass --task {ModelTasks.LanguageModel}" : "";
        try
        {
            IReadOnlyList<string> names = Table.Open(Data, Reading).ColumnNames;
            IEnumerable<string> shown = names.Take(MaxNames).Select(static name => name[..Math.Min(name.Length, 40)]);
            string listed = string.Join(", ", shown.Select(ShellWord.Quote));
            return new($"pass --target with the column of {Data} to predict: {listed}{(names.Count > MaxNames ? ", …" : "")}{text}");
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            return new($"{error.Message}{(error is FileNotFoundException ? "" : text)}");
        }
    }
}
