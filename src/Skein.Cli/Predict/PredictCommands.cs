using System.CommandLine;
using System.Diagnostics;
using Skein.Cli.Checkpoints;
using Skein.Cli.Data;
using Skein.Cli.Generate;
using Skein.Cli.LibTorch;
using Skein.Collectives;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Storage.Lake;
using Skein.Export;
using Skein.Hosting.Launching;
using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Workers;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Video;
using Skein.Workloads;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Texts;
using Skein.Workloads.Trained;
using Skein.Workloads.Trained.Language;
using TorchSharp;
using Device = TorchSharp.torch.Device;

namespace Skein.Cli.Predict;

/// <summary><c>skein predict</c>, <c>skein evaluate</c> and <c>skein explain</c>: apply a trained model to data.</summary>
internal static class PredictCommands
{
    private const int MaxDefaultWorkers = 8;
    private static readonly TimeSpan ProgressInterval = TimeSpan.FromSeconds(2), InterruptGrace = TimeSpan.FromSeconds(10);

    private static readonly Argument<string> Model =
        new("MODEL") { Description = "Run directory, model folder, checkpoint or exported .onnx file; may be on s3:// or az://" };
    private static readonly Argument<string> Data =
        new("DATA") { Description = "Data file, folder, glob, URL (s3://, az://) or workload name" };
    private static readonly Option<string> Output = NewOption.Required<string>(
        "--output", "FILE",
        "File or URL (s3://, az://) to write, ending in .csv, .parquet or .jsonl, or in .mp4 to draw on a video. Pass a folder for "
        + "segmentation masks, and under a launcher");

    private static readonly Option<int?> Workers = NewOption.Number<int?>(
        "--workers", "N", $"Number of threads that run the model [default: the number of cores, at most {MaxDefaultWorkers}]");
    private static readonly Option<bool> LocalData = NewOption.Flag("--local-data", "Each host has different files: read all of them");
    private static readonly Option<string?> Copy = NewOption.Text(
        "--copy", "A,B", "Input columns to copy to the output, such as an identifier");
    private static readonly Option<bool> Explain = NewOption.Flag(
        "--explain", "Add each column's contribution to the prediction, or to its log-odds; for table models");
    private static readonly Option<double?> Interval = NewOption.Number<double?>(
        "--interval", "P", "Add the columns lower and upper, which hold the true value with this probability; for regression on tables");
    private static readonly Option<int?> Top = NewOption.Number<int?>("--top", "K", "Items to recommend to each user [default: 10]");
    private static readonly Option<double?> Fps = NewOption.Number<double?>(
        "--fps", "N", "Maximum number of frames to take from each second of a video clip [default: all]");
    private static readonly Option<string?> History = NewOption.Text(
        "--history", "DATA",
        "Earlier interactions, from which a recommender must predict those in the evaluated data [default: a part of that data]");
    private static readonly Option<string?> Labels = NewOption.Text(
        "--target", "COLUMN", "Column with the labels, for a model that was trained without any");

    /// <summary>The decision threshold, which <c>skein export</c> takes too.</summary>
    public static Option<float?> Threshold { get; } = NewOption.Number<float?>(
        "--threshold", "P",
        "Lowest score at which a binary classifier predicts the positive class, or a detector keeps a box "
        + "[default: the model's threshold]");

    /// <summary>A detector's limit, which <c>skein export</c> takes too.</summary>
    public static Option<int?> MaxBoxes { get; } =
        NewOption.Number<int?>("--max-boxes", "N",
            "Maximum number of boxes that a detector keeps in an image [default: no limit; in an export, at least 300]");

    public static Command CreatePredict() => NewCommand.Of(
        "predict", "Write a trained model's predictions for new data",
        [
            Model, Data, Output, Workers, LocalData, Copy, Explain, Interval, Top, Threshold, MaxBoxes, Fps, .. SamplingFlags.All,
            JobFlags.Get("--chat-template"), DeviceOption.Option, PrecisionOption.Option, .. TableFlags.All, CheckpointPlace.Endpoint,
        ],
        static (parsed, _) => RunAsync(parsed, OpenAsync, (predictor, data, options) =>
        {
            string output = parsed.GetRequiredValue(Output);
            OutputGuard.Check(output);
            string[] copied =
                parsed.GetValue(Copy)?.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries) ?? [];
            options = options with { CopyColumns = copied, Explain = parsed.GetValue(Explain), Top = parsed.GetValue(Top) };
            (string? url, bool isRank) = (RunUrl.Of(output), PredictionRanks.IsRank);
            long start = Stopwatch.GetTimestamp();
            bool draws = ClipNames.IsClip(output);
            long rows = url is not null && !predictor.WritesFiles && !draws
                ? RemotePredictions.Write(predictor, data, url, parsed.GetValue(CheckpointPlace.Endpoint), options, asParts: isRank)
                : isRank ? predictor.PredictParts(data, output, options) : predictor.Predict(data, output, options);
            string written = url ?? Path.GetFullPath(output);
            string text = $"wrote {Plural.Count(rows, draws ? "frame" : "prediction")} to {output}";
            if (predictor is not LanguagePredictor language) return (new PredictResult(rows, written), text);

            long tokens = options.Group.Total(language.GeneratedTokens);
            double speed = tokens / Stopwatch.GetElapsedTime(start).TotalSeconds;
            var result = new PredictResult(rows, written) { Tokens = tokens, TokensPerSecond = speed };
            return (result, $"{text}: {Plural.Count(tokens, "token")}, {speed:N1} tokens/s");
        }));

    public static Command CreateEvaluate() => NewCommand.Of(
        "evaluate", "Measure a trained model on labeled data",
        [
            Model, Data, Labels, History, Workers, LocalData, Threshold, MaxBoxes, LanguageScoring.Generate, .. SamplingFlags.All,
            DeviceOption.Option, PrecisionOption.Option, .. TableFlags.All, .. ExampleInspection.Flags, CheckpointPlace.Endpoint,
        ],
        static (parsed, _) => EvaluateAsync(parsed));

    public static Command CreateExplain() => NewCommand.Of(
        "explain", "Rank a table model's columns by importance",
        [Model, Data, Workers, DeviceOption.Option, .. TableFlags.All, CheckpointPlace.Endpoint],
        static (parsed, _) => RunAsync(parsed, OpenAsync, (predictor, data, options) =>
        {
            if (predictor is AnomalyPredictor detector) predictor = detector.Scores;
            ImportanceReport report = (predictor as TablePredictor)?.Explain(data, options)
                ?? throw new UsageException($"{parsed.GetValue(Model)} is not a table model, so it has no columns to rank");
            return (report, ImportanceTable.Format(report, predictor.Target));
        }));

    private static Task<int> EvaluateAsync(ParseResult parsed)
    {
        bool generates = parsed.GetValue(LanguageScoring.Generate);
        if (generates || LanguageModelFolder.IsAt(RemoteArguments.Model(parsed, parsed.GetRequiredValue(Model))))
        {
            return RunAsync(
                parsed, static (parsed, path, _) => LanguageScoring.OpenAsync(parsed, path),
                (scoring, data, options) => scoring.Evaluate(parsed, data, options));
        }

        LanguageScoring.RefuseTokenFlags(parsed);
        PrecisionOption.Refuse(parsed);
        return RunAsync(parsed, OpenForEvaluationAsync, Evaluate);
    }

    private static (object Json, string Text) Evaluate(Predictor predictor, string data, PredictionOptions options)
    {
        TaskScore score = predictor.Score(data, options);
        object json = predictor is TaskPredictor
            ? new TaskEvaluateResult(score.Rows, score.Metrics, score.Intervals, score.Baseline, score.BaselineMetrics, score.Warnings)
            : new EvaluateResult(score.Rows, score.Metrics, score.BaselineMetrics, score.Evaluation!.RowsWithUnknownLabel);
        string table = MetricTable.Format(
            $"{score.Rows:N0} {score.Unit}", score.Metrics, score.BaselineMetrics, score.Intervals, null, score.Baseline);
        return (json, table);
    }

    private static async Task<Predictor> OpenForEvaluationAsync(ParseResult parsed, string model, Workload? workload)
    {
        if (!PretrainedModel.IsFromElsewhere(model)) return OverlapCheck.Attach(await OpenAsync(parsed, model, workload), model);
        var pretrained = PretrainedModel.Open(model);
        var table = Table.Open(parsed.GetRequiredValue(Data), TableFlags.Read(parsed));
        (Predictor predictor, string column) = PretrainedClassifier.Open(pretrained, table, await DeviceOption.LoadAsync(parsed));
        NoticeLog.Raise(NoticeCode.InferredTarget, $"predicting {CellText.Quote(predictor.Target.Name)} from {CellText.Quote(column)}");
        return OverlapCheck.Attach(predictor, model);
    }

    private static async Task<Predictor> OpenAsync(ParseResult parsed, string model, Workload? workload)
    {
        bool isOnnx = OnnxPredictor.IsOnnx(model) && !Directory.Exists(model);
        if (!DeviceOption.IsCpu(parsed) && isOnnx)
        {
            throw new UsageException("--device cuda needs a run directory or a model folder, because exported files run on the CPU");
        }

        bool isLanguageModel = !isOnnx && LanguageModelFolder.IsAt(model);
        if (!isLanguageModel || workload is not null) PrecisionOption.Refuse(parsed);
        WeightDtype? dtype = PrecisionOption.Read(parsed);
        if (isOnnx && (workload is null || !File.Exists(model))) return OnnxPredictor.Open(model);

        // A wrong path is reported before LibTorch is downloaded or loaded.
        if (!isOnnx && !isLanguageModel) ModelFolder.Describe(model);
        Device device = await DeviceOption.LoadAsync(parsed);

        // The workers are the parallelism, and one thread each keeps the results independent of their number.
        torch.set_num_threads(1);
        if (dtype is not null) return LanguagePredictor.Load(model, device, dtype);
        return isOnnx ? OnnxPredictor.Open(model, workload!) : TrainedModel.LoadPredictor(model, workload, device);
    }

    private static async Task<int> RunAsync<TModel>(
        ParseResult parsed, Func<ParseResult, string, Workload?, Task<TModel>> open,
        Func<TModel, string, PredictionOptions, (object Json, string Text)> run)
    {
        Usage.AtLeast(Workers.Name, parsed.GetValue(Workers) ?? 1, 1);
        SamplingFlags.Validate(parsed);
        TableOptions table = TableFlags.Read(parsed);
        NoticeLog.Begin();
        S3Data.Register(parsed.GetValue(CheckpointPlace.Endpoint));
        Workload? workload = Workload.Find(parsed.GetRequiredValue(Data));
        string path = RemoteArguments.Model(parsed, parsed.GetRequiredValue(Model));
        TModel model = await open(parsed, path, workload);
        using var owned = model as IDisposable;
        using var interruption = new Interruption(InterruptGrace);
        if (workload is not null) await ExternalFiles.FetchAsync(workload, interruption.Token);
        await using ProcessGroup? group = PredictionRanks.IsRank && parsed.CommandResult.Command.Options.Contains(LocalData)
            ? await ProcessGroup.InitializeAsync(null, interruption.Token)
            : null;
        bool speaks = group is not { Rank: > 0 };
        var options = new PredictionOptions
        {
            Workers = parsed.GetValue(Workers)
                ?? Math.Clamp(Environment.ProcessorCount / (group?.LocalWorldSize ?? 1), 1, MaxDefaultWorkers),
            LocalData = parsed.GetValue(LocalData),
            Threshold = parsed.GetValue(Threshold),
            Interval = parsed.GetValue(Interval),
            MaxBoxes = parsed.GetValue(MaxBoxes),
            FramesPerSecond = parsed.GetValue(Fps),
            TargetColumn = parsed.GetValue(Labels),
            History = parsed.GetValue(History),
            Table = table,
            Progress = ProgressLines(),
            NoticeRaised = notice =>
            {
                if (speaks) NoticeLog.Raise(notice);
            },
            CancellationToken = interruption.Token,
        };
        try
        {
            options = PredictionRanks.Divided(SamplingFlags.Read(parsed, options), group);
            PredictionRanks.CheckModel(options.Group, path);
            string data = parsed.GetRequiredValue(Data);
            LakeTables.BeginJob();
            long? version = workload is null ? LakeTables.Pin(data, options.Group) : null;
            (object json, string text) = run(model, data, options);
            return speaks ? parsed.PrintWithNotices(Printing.WithDataVersion(json, version), text) : ExitCodes.Done;
        }
        catch (Exception error) when (error is not (SkeinException or OperationCanceledException))
        {
            group?.ExplainLeaving(error);
            if (error is InvalidDataException && model is Predictor { SkipsBadRows: false } && parsed.TopCommand() == "predict")
            {
                throw new InvalidDataException(Advice.Without("--skip-bad-rows", error.Message), error);
            }

            throw;
        }
    }

    private static Action<long> ProgressLines()
    {
        long start = Stopwatch.GetTimestamp();
        TimeSpan due = ProgressInterval;
        return rows =>
        {
            TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
            if (elapsed < due) return;
            due = elapsed + ProgressInterval;
            double speed = rows / elapsed.TotalSeconds;
            Console.Error.WriteLine(speed < 10 ? $"{rows:N0} rows  {speed:N2} rows/s" : $"{rows:N0} rows  {speed:N0} rows/s");
        };
    }
}
