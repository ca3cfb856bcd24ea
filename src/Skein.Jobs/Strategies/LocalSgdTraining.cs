using Skein.Jobs.Functions;
using Skein.Training;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary><c>--strategy local-sgd</c>: workers train independently and synchronize periodically.</summary>
internal sealed class LocalSgdTraining(LocalSgdOptions options) : TrainStrategy(LocalSgd)
{
    private const string LocalSgd = "local-sgd";

    public static StrategyKind Kind { get; } =
        new(LocalSgd, Strategies.LocalSgd, static (spec, asked) => asked with { Strategy = Read(spec, asked) });

    public override bool ScoresTogether => true;

    public override bool IsElastic => true;

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with { LocalSgd = options };

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        var strategy = new LocalSgd(worker.Group!, options);
        return Task.FromResult(new JoinedStrategy(worker, strategy)
        {
            Report = summary => options.Compression is { Rules: var rules }
                ? summary.WithCompression($"{rules}", strategy.CompressionStatistics)
                : summary,
        });
    }

    private static TrainStrategy Read(JobSpec spec, TrainOptions asked)
    {
        LocalSgdOptions chosen = ChooseDefaults(spec, ResolvedJob.OpenStrategy(asked, spec.Outer));
        LocalSgdOptions options = chosen with
        {
            LocalSteps = spec.LocalSteps ?? chosen.LocalSteps,
            OuterLearningRate = spec.OuterLearningRate ?? chosen.OuterLearningRate,
            OuterMomentum = spec.OuterMomentum ?? chosen.OuterMomentum,
            SynchronousSteps = spec.SynchronousSteps ?? chosen.SynchronousSteps,
            Fragments = spec.Fragments ?? chosen.Fragments,
            Compression = asked.Compression,
        };
        options.Validate();
        return FunctionSettings.Read(spec) is { } functions ? new FunctionTraining(functions, options) : new LocalSgdTraining(options);
    }

    private static LocalSgdOptions ChooseDefaults(JobSpec spec, ResolvedGroup resolved)
    {
        LocalSgdOptions usual = ReadOuter(spec, resolved);
        return usual with
        {
            OuterLearningRate = resolved.Choose("outer-learning-rate", usual.OuterLearningRate),
            OuterMomentum = resolved.Choose("outer-momentum", usual.OuterMomentum),
            SynchronousSteps = resolved.Choose("synchronous-steps", usual.SynchronousSteps),
            Fragments = resolved.Choose("fragments", usual.Fragments),
        };
    }

    private static LocalSgdOptions ReadOuter(JobSpec spec, ResolvedGroup resolved)
    {
        int steps = resolved.Choose("local-steps", new LocalSgdOptions().LocalSteps);
        string outer = resolved.Choose("outer", "average");
        if ((spec.Outer ?? outer) == "diloco") return LocalSgdOptions.DiLoCo(steps);
        return ((string[])["--outer-learning-rate", "--outer-momentum"]).FirstOrDefault(spec.Has) is { } option
            ? throw new UsageException($"{option} needs --outer diloco")
            : new LocalSgdOptions { LocalSteps = steps };
    }
}
