using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Decides whether a new run takes its workload's <see cref="Workload.PreferredRecipe"/> or the classic one.</summary>
internal static class RecipePreference
{
    // A preferred recipe is tuned for a few large, exact steps of the whole model.
    private static readonly string[] NeedManySteps =
        ["--compression", "--partition", "--local-steps", "--functions", "--elastic-batch", "--sparsity", "--quantization-aware", "--lora"];

    // Its high rate needs its own decay, and a usual warm-up would outlast it.
    private static readonly string[] ChangeSchedule = ["--lr-schedule", "--warmup-steps"];

    /// <summary>Returns the preferred recipe of a job's model; null if it has none.</summary>
    public static Recipe? Find(TrainOptions job)
    {
        // A user's copy of a built-in workload may have other data, models or defaults.
        bool isCustom = job.Task is NamedTask && !Workload.All.Any(builtIn => builtIn.Name == job.Task.Name);
        if (isCustom || job.Resolved.IsOfEarlierRelease || job.Spec.InitFrom is not null) return null;
        return job.Workload.PreferredRecipe?.Invoke(job.Model);
    }

    /// <summary>Returns whether the job's options and strategy suit the recipe.</summary>
    public static bool Suits(TrainOptions job, Recipe preferred)
    {
        if (job.Spec.Optimizer is { } named) return named == preferred.Settings.Optimizer;
        return job.Spec.LearningRate is null && FindObstacle(job, preferred) is null;
    }

    /// <summary>Says why a job has not taken the preferred recipe, or that the recipe ends before the job's step limit.</summary>
    public static void Report(TrainOptions job)
    {
        if (job.Network is null || Find(job) is not { } preferred) return;
        string optimizer = preferred.Settings.Optimizer;
        if (job.Optimizer == optimizer)
        {
            ReportEarlyEnd(job);
        }
        else if (job.Spec is { Optimizer: null, LearningRate: null } && FindObstacle(job, preferred) is { } obstacle)
        {
            string classic = job.Recipe!.Settings.Optimizer;
            NoticeLog.Raise(NoticeCode.OptionEffect,
                $"this job uses the recipe of --optimizer {classic}, because that of {optimizer} does not suit {obstacle}");
        }
    }

    /// <summary>Advises a lower learning rate. It names a default Muon, because a rate alone would select the classic recipe.</summary>
    public static string AdviseLowerRate(TrainOptions job)
    {
        bool hasDefaultMuon = job is { Optimizer: OptimizerChoice.MuonName, Spec.Optimizer: null };
        return $"use {(hasDefaultMuon ? "--optimizer muon with " : "")}a --learning-rate below {job.LearningRate:G6}";
    }

    private static void ReportEarlyEnd(TrainOptions job)
    {
        long steps = job.CountPlannedSteps(job.Data!.Rows);
        if (job.HasOwnData || job.Spec is not { Epochs: null, MaxSteps: { } limit } || limit <= steps) return;
        NoticeLog.Raise(NoticeCode.OptionEffect,
            $"--max-steps is {limit}, but the default recipe ends after {Plural.Count(steps, "step")}: pass --epochs to train longer");
    }

    private static string? FindObstacle(TrainOptions job, Recipe preferred)
    {
        if (job.Spec.Epochs > preferred.MostEpochs) return $"more than {preferred.MostEpochs} epochs on so little data";
        if (job.Spec.BatchSize < preferred.SmallestBatch) return $"a --batch-size below {preferred.SmallestBatch}";
        if (NeedsClassicBatch(job, preferred)) return $"more than {preferred.Settings.BatchSize} workers or micro-batches in a step";
        JobSpec spec = DataParallelTraining.Compresses(job) ? job.Spec : job.Spec with { Compression = null };
        return job.StrategyKind.FindObstacleToMuon(spec) ?? NeedManySteps.Concat(ChangeSchedule).FirstOrDefault(spec.Has);
    }

    // Every micro-batch of every worker needs a sample, and a detector's classic batch is the larger one.
    private static bool NeedsClassicBatch(TrainOptions job, Recipe preferred)
    {
        if (job.Spec.BatchSize is not null) return false;
        int workers = job.Elastic?.Most ?? job.Strategy.DataWorkers(job.WorldSize);
        long samples = (long)workers * job.GradientAccumulation;
        return samples > preferred.Settings.BatchSize && samples <= job.Workload.DefaultsOf(job.Model).BatchSize;
    }
}
