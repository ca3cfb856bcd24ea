using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Launching;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Optimizers;
using Skein.ParameterServer.Staleness;
using Skein.Training.Strategies;
using Skein.Training.Strategies.ParameterServers;

namespace Skein.Jobs.Strategies;

/// <summary>
/// The strategy <c>parameter-server</c>: the parameters live on servers, to which workers push gradients and from which they pull.
/// </summary>
internal sealed class ServerTraining(ShardServerOptions server, JobSettings settings, ValidatedJob asked) : TrainStrategy(ParameterServer)
{
    private const string ParameterServer = "parameter-server";

    private readonly ServerData data = new(asked, settings);

    public static StrategyKind Kind { get; } = new(ParameterServer, StrategySet.ParameterServer, static (_, job) => Read(job, null));

    public override StrategyTraits Traits => DeclaredTraits.ParameterServers with
    {
        HasGroup = server.Aggregate > 1 || data.IsReadTogether,
        MayFormGroup = data.MayFormGroup,
        FetchesSamples = data.FetchesSamples,
    };

    public override string? WhyUndivided => data.WhyUndivided;

    public override bool NeedsAlikeShares => data.NeedsAlikeShares;

    // Ranks that push as one have tables of their own.
    public override Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>? Embedding =>
        server.Aggregate > 1 ? null : static spec => new RemoteEmbedding(spec);

    public override PlanLayout DescribeLayout(int worldSize) => new(worldSize)
    {
        ServerOptimizer = NameOptimizer(asked.Spec),
        ServerWeightDecay = SetsWeightDecay(asked.Spec) ? settings.Optimizer.WeightDecay : null,
    };

    public override TrainStrategy Follow(ValidatedJob job, TrainingPlan plan) => Read(job, plan);

    /// <exception cref="UsageException">Several workers are to join a job at once.</exception>
    public override bool IsLaunched(int worldSize)
    {
        string? joined = asked.Spec.Coordinator ?? Environment.GetEnvironmentVariable(ParameterServerOptions.CoordinatorVariable);
        if (string.IsNullOrEmpty(joined)) return true;
        return worldSize == 1
            ? false
            : throw new UsageException(
                $"--workers is {worldSize}, but workers join a running job one at a time: run skein train once for each worker");
    }

    public override LaunchOptions Launch(IReadOnlyList<string> command, LaunchOptions launch)
    {
        JobSecret? given = JobSecret.FromEnvironment();
        return launch with
        {
            Secret = given,
            // The servers' metrics ports follow those of the ranks.
            Servers = server.ToLaunch(command, settings, started =>
            {
                if (!settings.Elastic || given is null) return;
                Messages.Inform(
                    $"to add workers, start them with the same SKEIN_JOB_SECRET and --coordinator {ShellWord.Quote($"{started}")}");
            }, number => asked.Telemetry.ToArguments(asked.WorldSize + number)),
            SurvivesLossOf = rank => settings.Elastic && rank != 0,
        };
    }

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with { Servers = settings };

    public override async Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        ParameterServerOptions job = asked.Spec.Coordinator is { } coordinator
            ? ParameterServerOptions.FromEnvironment(coordinator)
            : ParameterServerOptions.FromEnvironment();
        if (worker.Place.WorldSize > 1) job = job with { Rank = worker.Place.Rank };
        if (server.Aggregate == 1)
        {
            ParameterServerStrategy alone = await ParameterServerStrategy.JoinAsync(job, cancellationToken);
            return Joined(worker, alone, alone, alone.Settings);
        }

        HostAggregatedServers hosts = await HostAggregatedServers.JoinAsync(worker.Group!, server.Aggregate, job, cancellationToken);
        return Joined(worker, hosts, hosts.Leader, hosts.Settings);
    }

    public override Task CompareOptionsAsync(Worker worker, Skein.Training.Strategy joined, CancellationToken cancellationToken)
    {
        SharedOptions.CheckWorkers(worker, (ParameterServerStrategy)joined);
        return Task.CompletedTask;
    }

    private static ServerTraining Read(ValidatedJob asked, TrainingPlan? plan)
    {
        JobSpec spec = asked.Spec;
        ResolvedGroup resolved = ResolvedJob.OpenStrategy(asked, spec.Consistency);
        ShardServerOptions server = ReadServers(spec, resolved);
        if (ElasticSettings.ReadRedundancy(spec) is { } redundancy)
        {
            server = redundancy is { Losses: 1, UseParity: false }
                ? server with { Replicas = 2 }
                : throw new UsageException(
                    $"--redundancy is {redundancy}, but a parameter server can have only one backup: use 1");
        }

        if (spec.WeightDecay is not null && SetsWeightDecay(spec))
        {
            throw new UsageException($"--weight-decay and --server-optimizer {spec.ServerOptimizer} both set the weight decay: keep one");
        }

        if (spec.Coordinator is { } coordinator) ShardServerOptions.ParseCoordinator(coordinator);
        if (asked.Transport is not (null or TransportKind.Auto or TransportKind.Tcp))
        {
            throw new UsageException($"--transport is {OptionNames.Of(asked.Transport.Value)}, but parameter servers support only tcp");
        }

        if (asked.Algorithm is not (null or AllReduceAlgorithm.Auto))
        {
            throw new UsageException("--algorithm needs --strategy ddp: parameter servers do not use all-reduce");
        }

        // Before there is a plan, the settings only serve to check the options.
        string optimizer = plan?.Optimizer ?? NameOptimizer(spec) ?? "sgd";
        double decay = plan?.WeightDecay ?? ServerOptimizerOptions.Parse(optimizer).WeightDecay;
        JobSettings settings = server.ToSettings(asked.WorldSize, optimizer, decay, asked.Seed, ShardServerOptions.ReadTimeout());
        return new(server, settings, asked);
    }

    private static string? NameOptimizer(JobSpec spec) => spec.ServerOptimizer?.Split(',')[0];

    private static bool SetsWeightDecay(JobSpec spec) => spec.ServerOptimizer?.Contains("weight-decay", StringComparison.Ordinal) == true;

    private static ShardServerOptions ReadServers(JobSpec spec, ResolvedGroup resolved)
    {
        var usual = new ShardServerOptions();
        string consistency = resolved.Choose("consistency", usual.Consistency);
        string weighting = resolved.Choose("staleness-weighting", usual.StalenessWeighting);
        float compensation = resolved.Choose("delay-compensation", usual.DelayCompensation);
        return ShardServerOptions.Of(spec) with
        {
            Consistency = spec.Consistency ?? consistency,
            StalenessWeighting = spec.StalenessWeighting ?? weighting,
            DelayCompensation = spec.DelayCompensation ?? compensation,
        };
    }

    /// <param name="worker">The worker.</param>
    /// <param name="strategy">Its strategy.</param>
    /// <param name="servers">What talks to the servers; null on a rank for which another one does.</param>
    /// <param name="job">What the members of the job agree on, which may be another's to choose.</param>
    private static JoinedStrategy Joined(
        Worker worker, Skein.Training.Strategy strategy, ParameterServerStrategy? servers, JobSettings job) =>
        new(worker, strategy)
        {
            CreateOptimizer = parameters => JobOptimizer.Create(job.Optimizer, parameters, worker.Options.Plan.LearningRate),
            BytesSent = () => (worker.Group?.BytesSent ?? 0) + (servers?.BytesSent ?? 0),
            ReportAsync = (summary, usage, cancellationToken) => ReportAsync(summary, usage, servers!, cancellationToken),
        };

    /// <summary>
    /// Adds the servers' fields. Staleness is counted as the consistency bounds it. With a bound it is the number of clocks by which a pull
    /// was ahead of the slowest worker, else the number of updates between a worker's pull and its push.
    /// </summary>
    private static async Task<TrainSummary> ReportAsync(
        TrainSummary summary, IReadOnlyList<RankUsage> usage, ParameterServerStrategy servers, CancellationToken cancellationToken)
    {
        IReadOnlyList<ShardStatistics> shards = await servers.GetStatisticsAsync(cancellationToken);
        bool bounded = Consistency.Parse(servers.Settings.Consistency) is { Bound: > 0 };
        IReadOnlyList<long>[] ofShards = [.. shards.Select(shard => bounded ? shard.ClockStaleness : shard.UpdateStaleness)];
        var histogram = new long[ofShards.Max(static own => own.Count)];
        foreach ((int staleness, long seen) in ofShards.SelectMany(static own => own.Index())) histogram[staleness] += seen;
        long count = histogram.Sum();
        // Otherwise a process group carries no gradients.
        bool isAggregated = servers.Settings.Workers < usage.Count;
        return summary with
        {
            Transport = (isAggregated ? summary.Transport : null) ?? "tcp",
            Servers = servers.Settings.Servers,
            Consistency = servers.Settings.Consistency,
            Compression = servers.Settings.Compression,
            CompressionRatio = servers.CompressionRatio,
            MeanStaleness = count == 0 ? 0 : histogram.Index().Sum(static entry => (double)entry.Index * entry.Item) / count,
            MaxStaleness = Array.FindLastIndex(histogram, static seen => seen > 0) is >= 0 and var last ? last : 0,
            StalenessHistogram = histogram,
            ServerUpdates = [.. shards.Select(static shard => shard.Updates)],
        };
    }
}
