using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Collectives;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// Implements <see cref="JobSpec.Folds"/>. Each worker trains its share of the folds alone, and all receive the out-of-fold predictions.
/// These give the run's metrics and threshold, and the folds' early stopping says how long to train on all rows.
/// </summary>
/// <param name="Key">Identifies the options and the data, so that a resumed run can reuse the folds.</param>
/// <param name="Folds">The result of each fold.</param>
internal sealed record CrossValidation(string Key, FoldResult[] Folds)
{
    private const string FileName = "folds.json";

    // Far below any timeout of a collective.
    private static readonly TimeSpan BetweenHeartbeats = TimeSpan.FromSeconds(0.2);

    // They do not change what a fold learns.
    private static readonly string[] Unrelated = ["--workers", "--strategy", "--pause-at", "--chaos", "--chaos-seed", "--data-rules"];

    /// <summary>Trains the folds, or reads those of the run that is resumed. All workers call it; returns null without folds.</summary>
    public static async Task<CrossValidation?> RunAsync(
        TrainOptions options, ProcessGroup? group, Device device, TrainingData data, CancellationToken cancellationToken)
    {
        if (options.Spec.Folds is not { } count) return null;
        (int rank, int workers) = (group?.Rank ?? 0, group?.WorldSize ?? 1);
        if (workers != options.WorldSize) throw new UsageException("--folds needs workers that synchronize: remove it, or --gossip push");
        string key = KeyOf(options.Spec, data);
        CrossValidation? earlier = rank == 0 && Read(options) is { } stored && stored.Key == key ? stored : null;
        if (Broadcast(group, earlier, root: 0) is { } resumed) return resumed;

        if (rank == 0) Messages.Inform($"cross-validating {count} folds on {Math.Min(count, workers)} worker(s)");
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        Task<List<FoldResult>> own = Task.Run(TrainShareAsync, CancellationToken.None);
        try
        {
            // A fold may take longer than a collective waits, so the workers keep telling each other whether they are done.
            do
            {
                await Task.WhenAny(own, Task.Delay(BetweenHeartbeats, CancellationToken.None));
                if (own.IsCompleted) await own;
            }
            while (group?.GatherObjects(own.IsCompletedSuccessfully).Contains(false) ?? !own.IsCompletedSuccessfully);
        }
        finally
        {
            await stop.CancelAsync();
            await ((Task)own).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }

        List<FoldResult> share = await own;
        FoldResult[] folds =
            [.. Enumerable.Range(0, count).Select(fold => Broadcast(group, share.ElementAtOrDefault(fold / workers), fold % workers)!)];
        foreach ((int fold, FoldResult result) in folds.Index().Where(one => rank == 0 && one.Index % workers > 0)) Show(fold, result);
        if (rank == 0) Messages.Inform($"training on all {data.Train.Count:N0} rows");
        return new(key, folds);

        void Show(int fold, FoldResult result) =>
            Messages.Inform($"fold {fold + 1} of {count}: loss {result.Loss:0.0000} on {RowsOf(result):N0} rows");

        async Task<List<FoldResult>> TrainShareAsync()
        {
            List<FoldResult> results = [];
            for (int fold = rank; fold < count; fold += workers)
            {
                results.Add(await FoldFit.RunAsync(options, fold, device, stop.Token));
                if (rank == 0) Show(fold, results[^1]);
            }

            return results;
        }
    }

    /// <summary>Returns the number of steps in all epochs.</summary>
    public static long StepsOf(TrainOptions options, TrainingData data) =>
        options.Epochs * ((data.Train.Count + options.BatchSize - 1L) / options.BatchSize);

    /// <summary>Returns the step at which training on all rows ends: where the folds' best models were, on average; or null.</summary>
    public long? LastStep(TrainOptions options, TrainingData data)
    {
        if (Folds.Any(static fold => fold.Length is null)) return options.Spec.MaxSteps;
        double length = Folds.Average(static fold => fold.Length!.Value);
        long steps = (long)Math.Round(TaskRegistry.Named(options.Workload.Name) is ILearnerTask ? length : length * StepsOf(options, data));
        return Math.Clamp(steps, 1, options.Spec.MaxSteps ?? long.MaxValue);
    }

    /// <summary>Returns the mean loss of all out-of-fold predictions.</summary>
    public EvaluationReport Report() =>
        new(Folds.Sum(static fold => fold.Loss * RowsOf(fold)) / Folds.Sum(RowsOf), null, Folds.Sum(RowsOf));

    /// <summary>Evaluates the out-of-fold predictions, after choosing the decision threshold on them if the target has none.</summary>
    public Evaluation Evaluate(Target target, bool isByTime)
    {
        if (target is { Threshold: null, Labels.Count: 2 }) target = Measure(target, null).TuneThreshold();
        return Measure(target, new(target, Folds.Sum(RowsOf), Blocks(isByTime)));
    }

    public void Save(string directory)
    {
        using var writer = new RunWriter(directory);
        writer.Write(FileName, this);
    }

    private static int RowsOf(FoldResult fold) => fold.Truth.Length / sizeof(double);

    // Predictions may exceed the limit of GatherObjects.
    private static T? Broadcast<T>(ProcessGroup? group, T? value, int root)
    {
        if (group is null) return value;
        byte[] json = group.Rank == root ? JsonSerializer.SerializeToUtf8Bytes(value) : [];
        Array.Resize(ref json, group.GatherObjects(json.Length)[root]);
        group.Broadcast(json.AsSpan(), root);
        return JsonSerializer.Deserialize<T>(json);
    }

    private static string KeyOf(JobSpec spec, TrainingData data)
    {
        JobSpec job = spec.ToRepeatable().Without(JobOption.Of(HelpGroup.Checkpoints).Concat(Unrelated.Select(JobOption.Get)));
        string rows = data.Train.Checksum is { } checksum ? $"{checksum}" : DataVersion.Of(spec.Workload!);
        using var keys = new MemoryStream();
        keys.Write(Encoding.UTF8.GetBytes(job.ToJson() + rows));
        data.Split!.TrainingKeys().Write(keys);
        return Convert.ToHexStringLower(SHA256.HashData(keys.GetBuffer().AsSpan(0, (int)keys.Length)));
    }

    // The folds are deterministic, so a file that is absent or damaged only costs time.
    private static CrossValidation? Read(TrainOptions options)
    {
        if ((options.RunDirectory ?? RunFiles.LauncherDirectory) is not { } run || !options.Checkpoints.Continues(run)) return null;
        try
        {
            byte[] json = BoundedFile.ReadAllBytes(Path.Combine(run, FileName), Array.MaxLength);
            CrossValidation? stored = JsonSerializer.Deserialize<CrossValidation>(json, RunWriter.Json);
            return stored?.Folds is [_, ..] folds && folds.All(static one => one is { Predictions: { }, Truth: { } }) ? stored : null;
        }
        catch (Exception error) when (error is IOException or JsonException or InvalidDataException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    private Evaluation Measure(Target target, MetricIntervals? intervals)
    {
        var evaluation = new Evaluation(target) { Intervals = intervals };
        foreach (FoldResult fold in Folds)
        {
            ReadOnlySpan<float> predictions = MemoryMarshal.Cast<byte, float>(fold.Predictions);
            ReadOnlySpan<double> truth = MemoryMarshal.Cast<byte, double>(fold.Truth);
            intervals?.Add([.. Enumerable.Range((int)evaluation.Rows, truth.Length).Select(static row => (long)row)], predictions, truth);
            evaluation.Add(predictions, truth);
        }

        return evaluation;
    }

    // Each fold numbers its blocks from 0. Those of time are merged with their neighbors, so that they stay long.
    private byte[]? Blocks(bool isByTime)
    {
        if (Folds.Any(static fold => fold.Blocks is null)) return null;
        List<byte> all = [];
        int first = 0;
        foreach (FoldResult fold in Folds)
        {
            all.AddRange(fold.Blocks!.Select(block => first + block)
                .Select(block => (byte)(isByTime ? block / Folds.Length : block % RowKeys.UnitBlocks)));
            first += fold.Blocks!.Max() + 1;
        }

        return [.. all];
    }
}
