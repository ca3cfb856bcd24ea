using Skein.Training.Compression;

namespace Skein.Jobs.Resolving;

/// <summary>Validates the options of gradient compression.</summary>
internal static class CompressionSettings
{
    private const int NamesShown = 6;
    private const string QsgdFeedback = "qsgd-feedback";

    /// <summary>Returns the compression that was asked for; null for none.</summary>
    /// <exception cref="UsageException">An option needs compression.</exception>
    public static CompressionOptions? Read(JobSpec spec)
    {
        CompressionRules rules = CompressionRules.Parse(spec.Compression ?? "none");
        bool compresses = rules.Specs.Any(static rule => rule != CompressionSpec.None);
        if (!compresses && spec.CompressionWarmup is not null) throw new UsageException("--compression-warmup needs --compression");
        if (!compresses && spec.CompressionClip is not null) throw new UsageException("--compression-clip needs --compression");
        if (!compresses) return null;
        var options = new CompressionOptions
        {
            Rules = rules,
            WarmupSteps = spec.CompressionWarmup ?? 0,
            ClipNorm = spec.CompressionClip,
            Seed = spec.Seed ?? 0,
        };
        options.Validate();
        return options;
    }

    /// <summary>Chooses <see cref="PreparedJob.CorrectsQsgd"/>, and records it for a job that may use it.</summary>
    public static bool ChooseQsgdFeedback(PreparedJob job, ResolvedGroup resolved)
    {
        bool hasQsgd = job.Compression?.Rules.Specs.Any(static method => method.Name == "qsgd") == true;
        bool mayUseQsgd = job.Strategy is AutoTraining || (job.Strategy is DataParallelTraining && hasQsgd);
        return mayUseQsgd && job.Plan.Optimizer == OptimizerChoice.MuonName && resolved.Choose(QsgdFeedback, true);
    }

    /// <summary>Returns whether a stored job's workers have kept errors of its <c>--compression</c> for later steps.</summary>
    public static bool HasResiduals(ValidatedJob job)
    {
        if (job.Compression is not { } given) return false;
        CompressionOptions used = given with { CorrectsQsgd = job.Resolved.FindStored(QsgdFeedback) == bool.TrueString };
        return used.Rules.Specs.Any(used.FeedsBackError);
    }

    /// <summary>Names the options that the job's compression methods do not use.</summary>
    public static void ReportUnused(JobSpec spec)
    {
        CompressionOptions? options = Read(spec);
        if (options is null && spec.ConsensusStep is not null)
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, "--consensus-step has no effect without --compression");
        }

        // "auto" may choose top-k.
        if (options is { WarmupSteps: > 0 } && !options.Rules.Specs.Any(static method => method.Name is "topk" or "auto"))
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, $"--compression-warmup has no effect on {options.Rules}: only topk warms up");
        }
    }

    /// <summary>Checks that each rule matches some parameter of the model.</summary>
    public static void CheckRules(ValidatedJob asked, nn.Module model)
    {
        string[] names = [.. model.named_parameters().Select(static entry => entry.name)];
        if (asked.Compression?.Rules.Unmatched(names).FirstOrDefault() is not { } text) return;
        string some = string.Join(", ", names.Take(NamesShown)) + (names.Length > NamesShown ? ", …" : "");
        throw new UsageException(
            $"--compression is {asked.Compression.Rules}, but no parameter name of {asked.Model} contains '{text}'; the parameters are "
            + $"{some}");
    }
}
