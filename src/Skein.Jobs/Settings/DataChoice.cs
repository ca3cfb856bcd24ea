using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Collectives.Rendezvous;
using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Preprocessing;
using Skein.Workloads;
using Skein.Workloads.Images;
using Skein.Workloads.Language;
using Skein.Workloads.Tables;

namespace Skein.Jobs;

/// <summary>Creates the workload of a job that trains on the user's own data.</summary>
internal static class DataChoice
{
    /// <summary>The options that describe data, and so do not apply to a built-in or registered workload.</summary>
    public static IReadOnlyList<string> Options { get; } =
    [
        "--task", "--target", "--test-data", "--validation-split", "--ignore", "--column", "--skip-bad-rows", "--image-size", "--augment",
        .. TableOptions.Flags,
    ];

    /// <summary>Returns whether a job names data. A plain word that is neither a workload nor a file is a misspelt workload.</summary>
    public static bool NamesData(JobSpec spec) => spec.Workload is { } name && Workload.Find(name) is null
        && (Path.Exists(name) || name.AsSpan().IndexOfAny("./\\*?") >= 0 || Options.Any(spec.Has));

    /// <summary>Returns whether a job reads any data from a URL.</summary>
    public static bool IsRemote(JobSpec spec) =>
        (LocalPath.SchemeOf(spec.Workload ?? "") ?? LocalPath.SchemeOf(spec.TestData ?? "")) is not null;

    /// <summary>Checks the data options, and returns a workload that has not read its data yet.</summary>
    /// <exception cref="UsageException">An option is invalid, or does not apply to the task.</exception>
    public static Workload Of(JobSpec spec, ReadingGroup group)
    {
        string data = spec.Workload!;
        string[] tasks = [ModelTasks.Classification, ModelTasks.Regression, ModelTasks.LanguageModel];
        if (spec.Task is not null) Usage.OneOf("task", spec.Task, tasks);
        string? pretrained = PretrainedChoice.PathOf(spec);
        if (spec.Task == ModelTasks.LanguageModel && pretrained is null) return LanguageModel(spec, data);
        if (spec.ValidationSplit is { } split and not (> 0 and < 1))
        {
            throw new UsageException($"--validation-split is {split}: it must be above 0 and below 1, such as 0.2");
        }

        if (spec is { TestData: not null, ValidationSplit: not null })
        {
            throw new UsageException("--test-data and --validation-split both choose the data for the final metrics: pass only one");
        }

        if (IsRemote(spec)) S3Data.Register(spec.S3Endpoint);

        // A target implies a table, so that validating a job needs no request to its storage.
        if ((spec.Target is null || LocalPath.SchemeOf(data) is null) && HoldsImages(data)) return Images(spec, data, group);
        return ((string[])["--image-size", "--augment"]).FirstOrDefault(spec.Has) is { } given
            ? throw new UsageException($"{given} applies only to images, and {data} holds none")
            : pretrained is null ? Table(spec, spec.SkipBadRows ? ReadingGroup.Alone : group) : PretrainedChoice.Of(spec, pretrained);
    }

    private static bool HoldsImages(string data)
    {
        try
        {
            return ImageSet.Holds(data);
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            throw new UsageException(error.Message);
        }
    }

    private static Workload Images(JobSpec spec, string data, ReadingGroup group)
    {
        string? given = spec.Task == ModelTasks.Regression
            ? "--task regression"
            : ((string[])["--target", "--ignore", "--column"]).FirstOrDefault(spec.Has);
        if (given is not null)
        {
            throw new UsageException($"{given} does not apply to {data}, whose images are labeled by their class folders or shards");
        }

        if (TableOptions.Flags.FirstOrDefault(spec.Has) is { } flag) throw new UsageException($"{flag} applies to tables, not to images");
        string augmentation = Usage.OneOf("augmentation", spec.Augment ?? "shift", ["shift", "flip", "none"]);
        var task = new ImageTask
        {
            TestData = spec.TestData,
            ValidationSplit = spec.ValidationSplit,
            Group = group,
            Size = spec.ImageSize,
            SkipBadImages = spec.SkipBadRows,
            Seed = spec.Seed ?? 0,
        };
        var changes = Enum.Parse<ImageAugmentation>(augmentation, ignoreCase: true);
        if (PretrainedChoice.PathOf(spec) is not { } weights) return ImageWorkload.Create(() => new PreparedImages(data, task), changes);
        ResNetWeights start = PretrainedChoice.Opening(() => ResNetWeights.Open(weights));
        return ImageWorkload.FineTune(start, () => new PreparedImages(data, task with { MatchesImageNet = true }), changes);
    }

    private static Workload LanguageModel(JobSpec spec, string file)
    {
        if (Options.Skip(1).Append("--text").FirstOrDefault(spec.Has) is { } given)
        {
            throw new UsageException($"{given} does not apply to --task {ModelTasks.LanguageModel} on {file}: remove it");
        }

        Usage.Of(() => LocalPath.Checked(file, "the text of a language model"));
        Workload workload = Workload.Find(ModelTasks.LanguageModel)!;
        return workload.WithLanguage(
            WorkloadChoice.ModelOf(workload, spec.Model),
            new LanguageOptions { TextFile = file, Tokenizer = spec.Tokenizer, Context = spec.Context });
    }

    private static Workload Table(JobSpec spec, ReadingGroup group) => TableWorkload.Create(
        Preparing(spec, (table, task) => new PreparedTable(table, task with { Group = group })), Streaming(spec) with { Group = group });

    /// <summary>Checks the options of a table with a target, and returns the function that opens and prepares it.</summary>
    public static Func<T> Preparing<T>(JobSpec spec, Func<Table, TableTask, T> prepare)
    {
        string data = spec.Workload!;
        TableOptions options = ReadingOptions(spec);
        var task = new TableTask(spec.Target ?? throw MissingTarget(data, options))
        {
            IsClassification = spec.Task is null ? null : spec.Task == ModelTasks.Classification,
            ValidationSplit = spec.ValidationSplit,
            ColumnTypes = ColumnTypes.ParseOverrides(spec.Columns ?? []),
            Seed = spec.Seed ?? 0,
        };
        return () =>
        {
            Table table = Data.Table.Open(data, options with { Progress = new ReadingLines(data).Report });
            return prepare(table, task with
            {
                TestData = spec.TestData is null ? null : Data.Table.Open(spec.TestData, options),
                Ignore = [.. (spec.Ignore ?? []).SelectMany(names => table.FindColumn(names) is null ? Split(names) : [names])],
            });
        };

        static string[] Split(string names) => names.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries);
    }

    public static TableOptions ReadingOptions(JobSpec spec)
    {
        try
        {
            return TableOptions.Parse(flag => (string?)JobOption.Get(flag).ValueIn(spec)) with { SkipBadRows = spec.SkipBadRows };
        }
        catch (FormatException error)
        {
            throw new UsageException(error.Message);
        }
    }

    private static TableStreaming Streaming(JobSpec spec)
    {
        int workers = Math.Max(spec.Workers ?? 1, LaunchSettings.ReadElastic(spec, null)?.Most ?? 1);
        bool isRank = LauncherEnvironment.HasRank();
        return new()
        {
            LocalWorkers = isRank ? LauncherEnvironment.Read().LocalWorldSize : workers,
            IsShared = workers > 1 || (isRank && LauncherEnvironment.Read().WorldSize > 1),
            Identify = () => JsonSerializer.Serialize<object?[]>(
            [
                spec.Seed ?? 0, .. Options.Select(option => JobOption.Get(option).ValueIn(spec)), DataVersion.Of(spec.Workload!),
                spec.TestData is null ? null : DataVersion.Of(spec.TestData),
            ]),
        };
    }

    private static UsageException MissingTarget(string data, TableOptions options)
    {
        const int MostNames = 40;
        string text = Path.GetExtension(data) is ".txt" or ".md" ? $"; for plain text, pass --task {ModelTasks.LanguageModel}" : "";
        try
        {
            IReadOnlyList<string> names = Data.Table.Open(data, options).ColumnNames;
            string listed = string.Join(", ", names.Take(MostNames).Select(static name => name[..Math.Min(name.Length, 40)]));
            return new($"pass --target with the column of {data} to predict: {listed}{(names.Count > MostNames ? ", …" : "")}{text}");
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            return new($"{error.Message}{(error is FileNotFoundException ? "" : text)}");
        }
    }
}
