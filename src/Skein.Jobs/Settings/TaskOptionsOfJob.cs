using Skein.Collectives.Rendezvous;
using Skein.Data.Images;

namespace Skein.Jobs.Settings;

/// <summary>Gives a task its view of a job.</summary>
internal static class TaskOptionsOfJob
{
    /// <summary>Returns the options that the user has set.</summary>
    public static TaskOptions ToTaskOptions(this JobSpec spec) => new()
    {
        Data = spec.Workload ?? "",
        Given = [.. from one in JobOption.Flags where one.ToArguments(spec).Any() select one.Name],
        Initial = spec.InitFrom is { } model ? InitialModel.Open(ModelFolder.Find(model)) : null,
        Goal = spec.Task,
        Model = spec.Model,
        Strategy = spec.Strategy,
        Target = spec.Target,
        TestData = spec.TestData,
        ValidationSplit = spec.ValidationSplit,
        ValidationMetrics = spec.ValidationMetrics,
        Seed = spec.Seed ?? 0,
        DataRules = spec.DataRules,
        LocalData = spec.LocalData,
        SkipBadRows = spec.SkipBadRows,
        GroupColumn = spec.GroupColumn,
        TimeColumn = spec.TimeColumn,
        Folds = spec.Folds,
        Refit = spec.Refit,
        Ignore = spec.Ignore ?? [],
        Column = spec.Columns ?? [],
        WeightColumn = spec.WeightColumn,
        Metric = spec.Metric,
        Positive = spec.Positive,
        Threshold = spec.Threshold,
        AllowNegative = spec.AllowNegative,
        Separator = spec.Separator,
        Decimal = spec.DecimalMark,
        DateOrder = spec.DateOrder,
        Header = spec.Header,
        Encoding = spec.TextEncoding,
        Sheet = spec.Sheet,
        Missing = spec.Missing,
        Quote = spec.Quote,
        Escape = spec.Escape,
        Window = spec.Window,
        Horizon = spec.Horizon,
        Frequency = spec.Frequency,
        PerPeriod = spec.PerPeriod,
        KnownColumns = spec.KnownColumns ?? [],
        Trees = spec.Trees,
        TreeOption = spec.TreeOptions ?? [],
        TimeLimit = spec.TimeLimit,
        FalseAlarmRate = spec.FalseAlarmRate,
        UserColumn = spec.UserColumn,
        ItemColumn = spec.ItemColumn,
        Factors = spec.Factors,
        Iterations = spec.Iterations,
        Confidence = spec.Confidence,
        Regularization = spec.Regularization,
        ImageSize = spec.ImageSize,
        PixelRange = spec.PixelRange is { } range ? Usage.Of(() => PixelRange.Parse(range)).ToString() : null,
        ImageColumn = spec.ImageColumn,
        Augment = spec.Augment,
        Text = spec.Text,
        Tokenizer = spec.Tokenizer,
        ModelSize = spec.ModelSize,
        Tokens = spec.Tokens,
        Vocabulary = spec.Vocabulary,
        Context = spec.Context,
        ChatTemplate = spec.ChatTemplate,
        Packing = spec.Packing,
        Lora = spec.Lora,
        Precision = spec.Precision,
        SequenceParallel = spec.SequenceParallel,
    };

    /// <summary>Returns the options with what a task must know of the job's workers and strategy.</summary>
    public static TaskOptions ToTaskOptions(this JobSpec spec, ReadingGroup group)
    {
        bool namesData = DataChoice.NamesData(spec);
        if (!namesData && spec.Text is null) return spec.ToTaskOptions() with { Data = "" };
        int workers = Math.Max(spec.Workers ?? 1, LaunchSettings.ReadElastic(spec, null)?.Most ?? 1);
        ProcessGroupOptions? place = LauncherEnvironment.HasRank() ? LauncherEnvironment.Read() : null;
        TaskOptions options = spec.ToTaskOptions() with
        {
            Group = group,
            Workers = (place?.LocalWorldSize ?? workers, Math.Max(workers, place?.WorldSize ?? 1)),
            Progress = new ReadingLines(spec.Text ?? spec.Workload!).Report,
            ImageProgress = static line => Messages.Inform(line),
        };
        if (!namesData) return options with { Data = "" };
        return options with
        {
            Pretrained = PretrainedChoice.PathOf(spec),
            NeedsFixedShapes = spec.SequenceParallel || spec.Strategy == MeshTraining.Pipeline
                || (spec.Mesh is { } mesh && MeshShape.Parse(mesh)[MeshShape.Pipeline] > 1),
            DefersWeights = spec.Strategy is MeshTraining.Sharded or MeshTraining.Pipeline or MeshTraining.Tensor or MeshTraining.Mesh,
        };
    }
}
