using System.Globalization;
using Skein.Jobs.Resolving.Plan;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Auto;

namespace Skein.Jobs.Strategies;

/// <summary><c>--strategy auto</c>: exact data parallel, compression or local steps, whichever the network needs.</summary>
/// <remarks>
/// During local steps, Adam's default rate is higher than the reported one, as under local SGD. The rate of <c>--learning-rate</c>,
/// <c>--elastic-batch</c> or a C# optimizer is used as given. The strategy refuses <c>--deterministic</c>, <c>--verify-replicas</c>,
/// <c>--compression</c>, <c>--local-steps</c>, <c>--fit-workers N</c>, <c>--sparsity</c>, NCCL and float16.
/// <para>
/// On a slow link, the larger batch reaches its final loss in less time than the usual batch does.
/// </para>
/// </remarks>
internal sealed class AutoTraining() : TrainStrategy(Auto)
{
    public const string Auto = "auto";

    public static StrategyKind Kind { get; } = new(Auto, StrategySet.Auto, Read);

    /// <inheritdoc cref="AutoStrategy.RaisesAdamRate"/>
    public bool RaisesAdamRate { get; private init; }

    public override StrategyTraits Traits => DeclaredTraits.Auto;

    public override PlanLayout DescribeLayout(int worldSize) => new(worldSize) { MayRaiseAdamRate = RaisesAdamRate };

    /// <summary>Returns the options of <c>skein train</c> that choose a method by hand.</summary>
    public static string FormatOptions(SyncMethod method)
    {
        List<string> words = ["--strategy", method.IsLocal ? LocalSgdTraining.Kind.Name : DataParallelTraining.Ddp];
        if (method.IsLocal) words.AddRange("--local-steps", $"{method.LocalSteps}");
        if (method.IsCompressed) words.AddRange("--compression", $"{method.Compression}");
        double mebibytes = method.BucketBytes / (double)(1 << 20);
        if (mebibytes > 0) words.AddRange("--bucket-mib", mebibytes.ToString(CultureInfo.InvariantCulture));
        return string.Join(' ', words);
    }

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        var strategy = new AutoStrategy(worker.Group!)
        {
            Seed = worker.Options.Seed,
            RaisesAdamRate = RaisesAdamRate,
            CorrectsQsgd = worker.Options.CorrectsQsgd,
            Trial = worker.Trial,
        };
        SyncMethod? shown = null;
        string? line = null;
        return Task.FromResult(new JoinedStrategy(worker, strategy) { Choice = DescribeChoice, Report = AddChoice });

        // Called after every step.
        string? DescribeChoice()
        {
            if (strategy.Method != shown) line = $"auto chose {FormatOptions(strategy.Method)}";
            shown = strategy.Method;
            return line;
        }

        TrainSummary AddChoice(TrainSummary summary)
        {
            string options = FormatOptions(strategy.Method);
            if (strategy.Restraint is { } reason)
            {
                string choice = strategy.Method.IsExact ? "stayed exact" : $"ended with {options}";
                NoticeLog.Raise(NoticeCode.CommunicationBound,
                    $"--strategy auto {choice} although the workers wait for the network, because a faster method would cost quality: "
                    + reason);
            }

            if (strategy is { Method.IsExact: true, LossySteps: > 0 and var lossy })
            {
                NoticeLog.Raise(NoticeCode.ChangedRecipe,
                    $"--strategy auto ended exact, but took {Plural.Count(lossy, "step")} with a lossy method: see {RunFiles.Choices}");
            }

            TrainingPlan plan = worker.Options.Plan;
            string[] recipe = plan.Choice!.IsEnlarged ? [.. plan.Arguments] : [];
            return summary with { ChosenStrategy = string.Join(' ', [options, .. recipe]) };
        }
    }

    private static AutoTraining Read(JobSpec spec, ValidatedJob asked)
    {
        if (spec.Deterministic)
        {
            throw new UsageException("--strategy auto chooses by timing, which --deterministic rules out: remove one of the two options");
        }

        if (spec.VerifyReplicas is not null)
        {
            throw new UsageException("--strategy auto may take local steps, after which the replicas differ: remove --verify-replicas");
        }

        // --elastic-batch has its own rule for the rate, whose result a replay passes as an option.
        bool hasDefaultRate = spec is { LearningRate: null, ElasticBatch: null };
        return new() { RaisesAdamRate = hasDefaultRate };
    }
}
