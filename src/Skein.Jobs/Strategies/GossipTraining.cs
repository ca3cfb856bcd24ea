using System.Globalization;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Training.Compression;
using Skein.Training.Data;
using Skein.Training.Strategies;

namespace Skein.Jobs.Strategies;

/// <summary><c>--strategy gossip</c>: workers average parameters with their neighbours, in step with each other.</summary>
internal class GossipTraining(string mode, GossipOptions options, DataPartition? partition) : TrainStrategy(Gossip)
{
    protected const string Push = "push";

    private const string Gossip = "gossip", Average = "average";

    // The history thins itself out, so this bounds what measuring costs in a long run.
    private const int MeasureEvery = 10;

    public static StrategyKind Kind { get; } = new(Gossip, StrategySet.Gossip, Read);

    public override StrategyTraits Traits => DeclaredTraits.Gossip;

    public override DataPartition? Partition => partition;

    protected GossipOptions Options => options;

    private bool RaisesAdamRate { get; init; }

    public override PlanLayout DescribeLayout(int worldSize) => new(worldSize) { RaisesAdamRate = RaisesAdamRate };

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with
    {
        Gossip = mode,
        Topology = options.Topology.ToString(),
        ConsensusStep = options.ConsensusStep,
        Partition = partition?.ToString() ?? configuration.Partition,
    };

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        var strategy = new Gossip(worker.Group!, options);
        double gap = strategy.Mixing.SpectralGap();
        return Task.FromResult(new JoinedStrategy(worker, strategy)
        {
            Notice = string.Create(
                CultureInfo.InvariantCulture, $"gossip over {options.Topology} of {strategy.WorldSize}: spectral gap {gap:0.0000}"),
            Report = summary => Report(summary, strategy, gap, worker.Options.Compression is not null),
        });
    }

    private static GossipTraining Read(JobSpec spec, ValidatedJob asked)
    {
        ResolvedGroup resolved = ResolvedJob.OpenStrategy(asked, spec.Gossip == Push ? Push : Average);
        bool pushes = spec.Gossip == Push;
        if (pushes && spec.ConsensusStep is not null)
        {
            throw new UsageException("--consensus-step needs --compression, which --gossip push does not support");
        }

        string topology = resolved.Choose("topology", pushes ? "exponential" : "ring");
        double consensusStep = resolved.Choose("consensus-step", new GossipOptions().ConsensusStep);
        var options = new GossipOptions
        {
            Topology = GossipTopology.Parse(spec.Topology ?? topology),
            ConsensusStep = spec.ConsensusStep ?? consensusStep,
            Seed = asked.Seed,
            MeasureEvery = MeasureEvery,
            EqualShares = spec.RequestedBalance == false,
        };
        DataPartition? partition = spec.Partition is { } text ? DataPartition.Parse(text) : null;
        // Compression and skewed data already keep the workers further apart.
        bool raisesRate = asked.Compression is null && partition is null;
        if (pushes) return new PushTraining(options, partition, spec.Restarts ?? 0, asked) { RaisesAdamRate = raisesRate };

        if (spec.Restarts is not (null or 0))
        {
            throw new UsageException(
                $"--restarts is {spec.Restarts}, which needs --strategy gossip --gossip push: only that mode lets workers rejoin");
        }

        CompressionRules? rules = asked.Compression?.Rules;
        bool changes = asked.Compression is { WarmupSteps: > 0 } or { ClipNorm: not null };
        if (rules is not null && (changes || rules.Specs.Distinct().Count() > 1))
        {
            throw new UsageException($"--compression is {rules}, but gossip does not support per-parameter rules, warm-up or clipping");
        }

        options = options with { Compression = rules?.Common ?? CompressionSpec.None };
        options.Validate(asked.WorldSize);
        return new(Average, options, partition) { RaisesAdamRate = raisesRate };
    }

    /// <summary>Adds the fields of gossip; the history is of pairs of a step and the distance after it.</summary>
    private TrainSummary Report(TrainSummary summary, Gossip strategy, double gap, bool compresses)
    {
        if (compresses) summary = summary.WithCompression($"{options.Compression}", strategy.CompressionStatistics);
        return summary with
        {
            Gossip = Average,
            Topology = options.Topology.ToString(),
            SpectralGap = gap,
            ConsensusDistance = strategy.ConsensusDistance,
            ConsensusHistory = [.. strategy.ConsensusHistory.Select(static value => new[] { value.Step, value.Distance })],
        };
    }
}
