using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Series;

namespace Skein.Workloads.Tasks;

/// <summary>A job as a task sees it. Training and export open the data from the same values, so they hold out the same rows.</summary>
/// <param name="Data">The path of the training data; empty for a named workload.</param>
/// <param name="ValueOf">Returns the typed value of an option such as <c>--target</c>, or null if it is not set.</param>
internal sealed record TaskOptions(string Data, Func<string, object?> ValueOf)
{
    private const int LargestJob = 16 << 20, MostNames = 40;

    /// <summary>The options that <see cref="PreparingTable"/> uses.</summary>
    public static IReadOnlyList<string> OfTables { get; } =
        ["--target", "--test-data", "--validation-split", "--ignore", "--column", "--skip-bad-rows", "--positive", .. TableOptions.Flags];

    /// <summary>The further options of a task whose rows <see cref="TableSplit"/> divides.</summary>
    public static IReadOnlyList<string> OfSplits { get; } = ["--group-column", "--time-column", "--folds"];

    /// <summary>The fold of <c>--folds</c> that is the test data, from 0. Null for the job itself.</summary>
    public int? Fold { get; init; }

    /// <summary>The absolute path of the pretrained model that <c>--model</c> names, or null.</summary>
    public string? Pretrained { get; init; }

    /// <summary>The model that training starts from, or null.</summary>
    public InitialModel? Initial { get; init; }

    /// <summary>The processes that prepare the data together.</summary>
    public ReadingGroup Group { get; init; } = ReadingGroup.Alone;

    /// <summary>The number of workers on this host, and in the whole job.</summary>
    public (int Local, int Total) Workers { get; init; } = (1, 1);

    /// <summary>Whether the strategy needs all batches to have the same shape.</summary>
    public bool NeedsFixedShapes { get; init; }

    /// <summary>Whether each rank loads only its own part of a pretrained model's weights.</summary>
    public bool DefersWeights { get; init; }

    /// <summary>Takes the number of rows that the current pass over a table has read.</summary>
    public Action<long>? Progress { get; init; }

    /// <summary>The statistics that <c>--window</c> adds for each number column.</summary>
    public IReadOnlyList<WindowStatistic> WindowStatistics { get; init; } = Enum.GetValues<WindowStatistic>();

    public string? Goal => Get<string>("--task");

    public string? TestData => Get<string>("--test-data");

    public double? ValidationSplit => Get<double?>("--validation-split");

    public long Seed => Get<long>("--seed");

    public bool SkipBadRows => Get<bool>("--skip-bad-rows");

    /// <summary>Whether the data is to be split and preprocessed as the first release did, for a run that it started.</summary>
    public bool HasFirstRules => Get<int?>("--data-rules") == 1;

    public TableOptions Reading => TableOptions.Parse(Get<string>) with { SkipBadRows = SkipBadRows };

    /// <summary>Returns the options of the run that holds a model folder; none if the folder was moved out of its run.</summary>
    /// <exception cref="JsonException">The run's <c>job.json</c> is damaged.</exception>
    public static TaskOptions OfRun(string modelFolder)
    {
        var folder = new DirectoryInfo(Path.TrimEndingDirectorySeparator(Path.GetFullPath(modelFolder)));
        string file = Path.Combine(folder.Parent?.FullName ?? folder.FullName, RunFiles.Job);
        Dictionary<string, object?> job = folder.Name == RunFiles.ModelFolder && File.Exists(file)
            ? JsonSerializer.Deserialize<Dictionary<string, object?>>(BoundedFile.ReadAllBytes(file, LargestJob)) ?? []
            : [];
        job.TryAdd("data_rules", 1);
        string data = $"{job.GetValueOrDefault("workload")}";
        bool isPath = Path.IsPathRooted(data) || LocalPath.SchemeOf(data) is not null;
        return new(isPath ? data : "", option => job.GetValueOrDefault(option[2..].Replace('-', '_')))
        {
            // A retrained model has the columns and the order of classes that its own initial model gave the data.
            Initial = job.ContainsKey("init_from") ? InitialModel.Open(folder.FullName) : null,
        };
    }

    /// <summary>Returns the value of an option, or the type's default if it is not set.</summary>
    public T? Get<T>(string option) => ValueOf(option) switch
    {
        null => default,
        JsonElement recorded => recorded.Deserialize<T>(),
        var value => (T)value,
    };

    /// <summary>Returns the columns in a repeatable option. An entry is a column of the table, or else a list with commas.</summary>
    public IEnumerable<string> ColumnsIn(string option, Table table) =>
        (Get<IReadOnlyList<string>>(option) ?? []).SelectMany(names => table.FindColumn(names) is null
            ? names.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries)
            : [names]);

    /// <summary>Checks the options of a table with a target, and returns the function that opens and prepares it.</summary>
    public Func<T> PreparingTable<T>(Func<Table, TableTask, T> prepare, string? target = null)
    {
        TableOptions reading = Reading with { Trained = Initial?.Table?.Reading, Prefetches = HasSpareCore() };
        if (Goal == ModelTasks.Anomaly) target = Table.NoTarget;
        var task = new TableTask(target ?? Get<string>("--target") ?? throw MissingTarget())
        {
            IsClassification = Goal is null ? null : Goal == ModelTasks.Classification,
            ValidationSplit = ValidationSplit,
            ColumnTypes = ColumnTypes.ParseOverrides(Get<IReadOnlyList<string>>("--column") ?? []),
            GroupColumn = Get<string>("--group-column"),
            TimeColumn = Get<string>("--time-column"),
            Folds = Get<int?>("--folds"),
            Fold = Fold,
            HasFirstRules = HasFirstRules,
            Seed = Seed,
            PositiveLabel = Get<string>("--positive"),
            Initial = Initial?.Table,
            InitialTarget = Initial?.Description.ReadTarget(),
        };
        return () =>
        {
            (Table table, TableTask opened) = SplitFiles.Open(Data, TestData, reading with { Progress = Progress }, task);
            opened = opened with { Ignore = [.. ColumnsIn("--ignore", table)] };
            if (Get<int?>("--window") is { } rows) (table, opened) = WindowedTable.Of(table, opened, rows, WindowStatistics);
            return prepare(table, opened);
        };
    }

    // A process that prepares the data for all local workers may use their threads, since they wait for it.
    private bool HasSpareCore()
    {
        int threads = int.TryParse(Environment.GetEnvironmentVariable("OMP_NUM_THREADS"), out int given) ? given : int.MaxValue;
        return Math.Min((long)threads * Workers.Local, Environment.ProcessorCount) > (Group.Size > 1 ? Workers.Local : 1);
    }

    private ArgumentException MissingTarget()
    {
        string text = Path.GetExtension(Data) is ".txt" or ".md" ? $"; for plain text, pass --task {ModelTasks.LanguageModel}" : "";
        try
        {
            IReadOnlyList<string> names = Table.Open(Data, Reading).ColumnNames;
            string listed = string.Join(", ", names.Take(MostNames).Select(static name => name[..Math.Min(name.Length, 40)]));
            return new($"pass --target with the column of {Data} to predict: {listed}{(names.Count > MostNames ? ", …" : "")}{text}");
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            return new($"{error.Message}{(error is FileNotFoundException ? "" : text)}");
        }
    }
}
