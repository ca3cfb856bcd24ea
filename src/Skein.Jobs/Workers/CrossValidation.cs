using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Collectives;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>
/// Implements <see cref="JobSpec.Folds"/>. Teams of workers train the folds side by side, and all receive the out-of-fold predictions.
/// These give the run's metrics and threshold, and the folds' early stopping says how long to train on all rows.
/// <see cref="JobSpec.Refit"/> is the case of one fold, whose test rows are those that a job without it holds out.
/// </summary>
internal static class CrossValidation
{
    // They do not change what a fold learns.
    private static readonly string[] Unrelated =
        ["--workers", FitWorkerSettings.Option, "--strategy", "--pause-at", "--chaos", "--chaos-seed", "--data-rules"];

    /// <summary>Trains the folds, or reads those of the run that is resumed. All workers call it; returns null without folds.</summary>
    public static OutOfFold? Run(Worker worker, CancellationToken cancellationToken)
    {
        TrainOptions options = worker.Options;
        if (options.Data?.Options.Folds is not { } count) return null;
        if ((worker.Group?.WorldSize ?? 1) != options.WorldSize)
        {
            throw new UsageException($"{(count == 1 ? "--refit" : "--folds")} needs workers that synchronize: remove it, or --gossip push");
        }

        using FitTeams? alone = worker.Group is null ? FitTeams.CreateAlone() : null;
        ProcessGroup group = worker.Group ?? alone!.Everyone;
        string key = KeyOf(options.Spec, options.Data!.Splits!);
        OutOfFold? earlier = group.Rank == 0 && Read(options) is { } stored && stored.Key == key ? stored : null;
        byte[] shared = group.BroadcastBytes(JsonSerializer.SerializeToUtf8Bytes(earlier), root: 0);
        OutOfFold? resumed = JsonSerializer.Deserialize<OutOfFold>(shared);
        List<FoldResult> folds = [.. resumed?.Folds ?? []];
        if (folds.Count >= count) return resumed;

        using var teams = FitTeams.Split(group, ChooseTeamSize(worker, count));
        int busy = Math.Min(count, teams.Count) * teams.Size;
        string work = count == 1 ? "training the model to score" : $"cross-validating {count} folds";
        if (group.Rank == 0) Messages.Inform($"{work} on {Plural.Count(busy, "worker")}");
        var scheduler = new FitScheduler();
        try
        {
            TrainFolds(worker, teams, scheduler, folds, cancellationToken);
        }
        catch (Exception error) when (group.Rank == 0 && folds.Count > 0 && error is OperationCanceledException or SkeinException)
        {
            SaveUnfinished(options, new(key, [.. folds]));
            throw;
        }
        finally
        {
            scheduler.CancelAll();
        }

        if (group.Rank == 0) Messages.Inform($"training on all {options.Data.Rows:N0} rows");
        return new(key, [.. folds]) { Interval = OutOfFold.IntervalOf(options.Data) };
    }

    // Folds side by side need no communication, so ranks share a fold only if they are too many, or lack the memory or the files.
    private static int ChooseTeamSize(Worker worker, int folds)
    {
        TaskOptions task = worker.Options.Data!.Options;
        int workers = worker.Options.WorldSize;
        if (task.Group.HasLocalData) return workers;
        if (worker.Data.Division is null) return 1;
        if (!task.Rules.RunsFitsSideBySide || !FitWorkerSettings.AllowsFewer(worker.Options)) return workers;
        int evenShare = Math.Clamp(workers / folds, 1, worker.FitWorkers ?? workers);
        return FitPlacement.WidenToHoldRows(worker, evenShare);
    }

    // Adds the remaining folds to the results, in order.
    private static void TrainFolds(
        Worker worker, FitTeams teams, FitScheduler scheduler, List<FoldResult> results, CancellationToken cancellationToken)
    {
        int count = worker.Options.Data!.Options.Folds!.Value;
        IEnumerable<int> remaining = Enumerable.Range(results.Count, count - results.Count);
        ScheduledFit[] fits = [.. remaining.Select(fold => new ScheduledFit($"{fold}", slot => Train(worker, fold, slot)))];
        foreach (ScheduledFit fit in fits)
        {
            byte[][] packed = scheduler.Complete(new(teams, fits), [fit.Name], cancellationToken)
                ?? throw new OperationCanceledException(cancellationToken);
            FoldOutcome outcome = JsonSerializer.Deserialize<FoldOutcome>(packed[0])!;
            FoldResult result = outcome.Result ?? throw new UsageException(outcome.Refusal!);
            results.Add(result);
            if (teams.Everyone.Rank > 0 || count == 1) continue;
            Messages.Inform($"fold {results.Count} of {count}: loss {result.Loss:0.0000} on {result.Rows:N0} rows");
        }
    }

    // Not after every fold, because a job that a later fold refuses must change no file.
    private static void SaveUnfinished(TrainOptions options, OutOfFold finished)
    {
        string folds = Plural.Count(finished.Folds.Length, "finished fold");
        if (CheckpointSettings.RunOf(options.RunDirectory) is not { } run) return;
        try
        {
            using var writer = new RunWriter(Directory.CreateDirectory(run).FullName);
            writer.Write(RunFiles.Folds, finished);
            Messages.Inform($"saved {folds}: rerun with --resume to continue");
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Messages.Warn(NoticeCode.Storage, $"{folds} could not be saved: {error.Message}");
        }
    }

    private static byte[] Train(Worker worker, int fold, FitSlot slot)
    {
        ProcessGroup? together = slot.Team is { WorldSize: > 1 } team ? team : null;
        try
        {
            FoldResult result = FoldFit.RunAsync(worker.Options, fold, together, worker.Device, slot.Stopping).Block();
            return JsonSerializer.SerializeToUtf8Bytes(new FoldOutcome(result, null));
        }
        catch (UsageException error) when (together is null)
        {
            // All ranks then refuse the job alike, instead of reporting that this one has left.
            return JsonSerializer.SerializeToUtf8Bytes(new FoldOutcome(null, error.Message));
        }
    }

    /// <summary>Returns the step at which training on all rows ends: where the folds' best models were, on average; or null.</summary>
    public static long? LastStep(TrainOptions options, OutOfFold? result)
    {
        if (result?.Folds.All(static fold => fold.Length is not null) != true) return options.Spec.MaxSteps;
        long steps = (long)Math.Round(result.Folds.Average(static fold => fold.Length!.Value) * FoldFit.UnitOfLength(options));
        return Math.Clamp(steps, 1, options.Spec.MaxSteps ?? long.MaxValue);
    }

    private static string KeyOf(JobSpec spec, TrainingData data)
    {
        JobSpec job = spec.ToRepeatable().Without(JobOption.Of(HelpGroup.Checkpoints).Concat(Unrelated.Select(JobOption.Get)));
        string rows = data.Train.Checksum is { } checksum ? $"{checksum}" : DataVersion.Of(spec.Workload!);
        using var keys = new MemoryStream();
        keys.Write(Encoding.UTF8.GetBytes(job.ToJson() + rows));
        RowKeys own = data.Split!.TrainingKeys();
        if (own.IsLarge) keys.Write(BitConverter.GetBytes(HashOf(own, data.Train.Owned.First)));
        else own.Write(keys);
        return Convert.ToHexStringLower(SHA256.HashData(keys.GetBuffer().AsSpan(0, (int)keys.Length)));
    }

    // The same on any number of ranks. The rows' checksum covers the labels.
    private static ulong HashOf(RowKeys own, int first)
    {
        ulong hash = 0;
        for (int row = 0; row < own.Count; row++)
        {
            ulong unit = SplitMix64.Hash(((ulong)(first + row) << 32) | (uint)(own.Units?[row] ?? 0));
            hash ^= SplitMix64.Hash(unit + BitConverter.DoubleToUInt64Bits(own.Times?[row] ?? 0));
        }

        return own.Group.Concat(hash).Aggregate(static (all, one) => all ^ one);
    }

    // The folds are deterministic, so a file that is absent or damaged only costs time.
    private static OutOfFold? Read(TrainOptions options)
    {
        if ((options.RunDirectory ?? RunFiles.LauncherDirectory) is not { } run || !options.Checkpoints.Continues(run)) return null;
        try
        {
            byte[] json = BoundedFile.ReadAllBytes(Path.Combine(run, RunFiles.Folds), Array.MaxLength);
            OutOfFold? stored = JsonSerializer.Deserialize<OutOfFold>(json, RunWriter.Json);
            return stored?.Folds is [_, ..] folds && folds.All(static one => one is { Predictions: { }, Truth: { } }) ? stored : null;
        }
        catch (Exception error) when (error is IOException or JsonException or InvalidDataException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    private sealed record FoldOutcome(FoldResult? Result, string? Refusal);
}
