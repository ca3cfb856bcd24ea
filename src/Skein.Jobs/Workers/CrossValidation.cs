using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Collectives;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// Implements <see cref="JobSpec.Folds"/>. Each worker trains its share of the folds alone, and all receive the out-of-fold predictions.
/// These give the run's metrics and threshold, and the folds' early stopping says how long to train on all rows.
/// </summary>
internal static class CrossValidation
{
    public const string FileName = "folds.json";

    // Far below any timeout of a collective.
    private static readonly TimeSpan BetweenHeartbeats = TimeSpan.FromSeconds(0.2);

    // They do not change what a fold learns.
    private static readonly string[] Unrelated = ["--workers", "--strategy", "--pause-at", "--chaos", "--chaos-seed", "--data-rules"];

    /// <summary>Trains the folds, or reads those of the run that is resumed. All workers call it; returns null without folds.</summary>
    public static async Task<OutOfFold?> RunAsync(Worker worker, CancellationToken cancellationToken)
    {
        (TrainOptions options, _, ProcessGroup? group, Device device) = worker;
        if (options.Spec.Folds is not { } count) return null;
        (int rank, int workers) = (group?.Rank ?? 0, group?.WorldSize ?? 1);
        if (workers != options.WorldSize) throw new UsageException("--folds needs workers that synchronize: remove it, or --gossip push");
        string key = KeyOf(options.Spec, options.Data!.Splits!);
        OutOfFold? earlier = rank == 0 && Read(options) is { } stored && stored.Key == key ? stored : null;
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
        if (rank == 0) Messages.Inform($"training on all {options.Data.Rows:N0} rows");
        return new(key, folds);

        void Show(int fold, FoldResult result) =>
            Messages.Inform($"fold {fold + 1} of {count}: loss {result.Loss:0.0000} on {result.Rows:N0} rows");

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

    /// <summary>Returns the step at which training on all rows ends: where the folds' best models were, on average; or null.</summary>
    public static long? LastStep(TrainOptions options, OutOfFold? result)
    {
        if (result?.Folds.All(static fold => fold.Length is not null) != true) return options.Spec.MaxSteps;
        long steps = (long)Math.Round(result.Folds.Average(static fold => fold.Length!.Value) * FoldFit.UnitOfLength(options));
        return Math.Clamp(steps, 1, options.Spec.MaxSteps ?? long.MaxValue);
    }

    // Predictions may exceed the limit of GatherObjects.
    private static T? Broadcast<T>(ProcessGroup? group, T? value, int root) => group is null ? value : JsonSerializer.Deserialize<T>(
        SharedReading.Of(group).Concat(group.Rank == root ? JsonSerializer.SerializeToUtf8Bytes(value) : []));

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
    private static OutOfFold? Read(TrainOptions options)
    {
        if ((options.RunDirectory ?? RunFiles.LauncherDirectory) is not { } run || !options.Checkpoints.Continues(run)) return null;
        try
        {
            byte[] json = BoundedFile.ReadAllBytes(Path.Combine(run, FileName), Array.MaxLength);
            OutOfFold? stored = JsonSerializer.Deserialize<OutOfFold>(json, RunWriter.Json);
            return stored?.Folds is [_, ..] folds && folds.All(static one => one is { Predictions: { }, Truth: { } }) ? stored : null;
        }
        catch (Exception error) when (error is IOException or JsonException or InvalidDataException or UnauthorizedAccessException)
        {
            return null;
        }
    }
}
