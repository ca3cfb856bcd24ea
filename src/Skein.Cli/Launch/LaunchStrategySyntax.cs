using System.CommandLine;
using Skein.Cli.Servers;
using Skein.Hosting.Clusters;
using Skein.Jobs.Resolving;
using Skein.Jobs.Specification;
using Skein.Jobs.Strategies;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Training.Strategies;

namespace Skein.Cli.Launch;

/// <summary>The strategy options of <c>skein launch</c>, which are those of <c>skein train</c> that a custom loop can follow.</summary>
internal static class LaunchStrategySyntax
{
    private const string Compression = "--compression";

    private static readonly Option<string?> Strategy = NewOption.Text(
        "--strategy", "S", "Strategy of the program's Trainer or DistributedLoop: ddp, sharded, local-sgd or auto [default: ddp]");

    private static readonly string[] Served =
        [DataParallelTraining.Ddp, MeshTraining.Sharded, LocalSgdTraining.Kind.Name, AutoTraining.Auto];

    private static readonly string[] Settings =
    [
        "--zero", "--offload-optimizer", "--bucket-mib", "--local-steps", "--outer", "--outer-learning-rate", "--outer-momentum",
        "--synchronous-steps", "--fragments", "--compression-warmup", "--compression-clip", "--backend",
    ];

    /// <summary>The options, apart from <c>--compression</c>, which parameter servers have too.</summary>
    public static IReadOnlyList<Option> All { get; } = [Strategy, .. JobFlags.Named(Settings), LaunchPrecisionSyntax.Option];

    /// <summary>Returns the variables for the ranks; none without these options.</summary>
    /// <exception cref="UsageException">The strategy cannot serve a custom loop, or does not take an option.</exception>
    public static Dictionary<string, string> Read(ParseResult parsed, string[] program, int ranks)
    {
        bool hasServers = parsed.IsWritten(JobFlags.Get(ServerSyntax.ServersName));
        IEnumerable<Option> options = hasServers ? All : [.. All, JobFlags.Get(Compression)];
        Option[] given = [.. options.Where(parsed.IsWritten)];
        if (given is not [var first, ..]) return [];
        if (hasServers) throw new UsageException($"{first.Name} cannot be combined with {ServerSyntax.ServersName}: remove one of the two");
        if (NodeCommand.RunsTraining(program))
        {
            throw new UsageException(
                $"{first.Name} of skein launch applies only to a Trainer or a DistributedLoop: pass it to skein train, after --");
        }

        JobSpec spec = SelectOptions(JobFlags.Read(parsed));
        StrategyKind kind = ChooseKind(parsed.GetValue(Strategy) ?? DataParallelTraining.Ddp, ranks);
        CheckAccepted(spec, kind);
        StrategyTable.ReportUnused(spec, kind);
        Dictionary<string, string> variables = [];
        if (spec.Backend is { } backend) variables[BackendSettings.Variable] = backend;
        LaunchPrecisionSyntax.AddVariable(parsed, variables, FindObstacleToLossScaling(spec, kind));
        bool choosesStrategy = Array.Exists(given, static option => option.Name is not ("--backend" or "--precision"));
        if (choosesStrategy) variables[LaunchedStrategy.Variable] = Describe(spec, kind, ranks).Format();
        return variables;
    }

    private static string? FindObstacleToLossScaling(JobSpec spec, StrategyKind kind)
    {
        if (kind.Flag is StrategySet.LocalSgd or StrategySet.Auto) return $"{Strategy.Name} {kind.Name}";
        return CompressionSettings.Read(spec) is null ? null : Compression;
    }

    private static JobSpec SelectOptions(JobSpec all) => new()
    {
        Zero = all.Zero,
        OffloadOptimizer = all.OffloadOptimizer,
        BucketMib = all.BucketMib,
        LocalSteps = all.LocalSteps,
        Outer = all.Outer,
        OuterLearningRate = all.OuterLearningRate,
        OuterMomentum = all.OuterMomentum,
        SynchronousSteps = all.SynchronousSteps,
        Fragments = all.Fragments,
        Compression = all.Compression,
        CompressionWarmup = all.CompressionWarmup,
        CompressionClip = all.CompressionClip,
        Backend = all.Backend,
    };

    private static StrategyKind ChooseKind(string name, int ranks)
    {
        bool isKnown = StrategyTable.IsFederated(name) || StrategyTable.All.Any(strategy => strategy.Name == name);
        StrategyKind kind = StrategyTable.Find(isKnown ? name : Usage.OneOf(Strategy.Name, name, Served));
        if (kind.Flag == StrategySet.Single && ranks > 1)
        {
            throw new UsageException($"--strategy is {name}, but there are {ranks} ranks: use ddp or sharded, or -n 1");
        }

        if (kind.Flag is StrategySet.Single or StrategySet.Ddp or StrategySet.Sharded or StrategySet.LocalSgd or StrategySet.Auto)
        {
            return kind;
        }

        string remedy = kind.Flag switch
        {
            StrategySet.Simulation => "run it at each site with skein federated client ... -- PROGRAM",
            StrategySet.Gossip or StrategySet.ParameterServer => "on a slow network, use local-sgd or auto",
            _ => "for a large model, use sharded",
        };
        throw new UsageException(
            $"--strategy {name} cannot serve a DistributedLoop, and a Trainer takes it only as its own Strategy: {remedy}");
    }

    // The table's own refusals would advise strategies that no loop can use.
    private static void CheckAccepted(JobSpec spec, StrategyKind kind)
    {
        foreach (JobOption option in Settings.Append(Compression).Select(JobOption.Get))
        {
            bool isUnused = spec.Has(option) && !kind.Accepts(option.Name) && option.TextIn(spec) != option.Declared.Neutral;
            if (!isUnused) continue;
            string suitable = Served.First(name => StrategyTable.Find(name).Accepts(option.Name));
            throw new UsageException($"{option.Name} needs --strategy {suitable}");
        }

        StrategyTable.Check(spec, kind);
    }

    private static LaunchedStrategy Describe(JobSpec spec, StrategyKind kind, int ranks)
    {
        CompressionOptions? compression = CompressionSettings.Read(spec);
        if (compression is not null && spec.Backend == "nccl")
        {
            throw new UsageException("--backend nccl does not work with --compression: remove one of the two options");
        }

        return new LaunchedStrategy
        {
            Zero = kind.Flag == StrategySet.Sharded ? (ZeroStage?)spec.Zero ?? ZeroStage.Parameters : null,
            LocalSgd = kind.Flag == StrategySet.LocalSgd ? LocalSgdRecipe.ChooseForProgram(spec, ranks) with { Compression = null } : null,
            IsAuto = kind.Flag == StrategySet.Auto,
            OffloadOptimizer = spec.OffloadOptimizer,
            BucketBytes = (int?)(spec.BucketMib * (1 << 20)),
            Compression = compression is null ? null : spec.Compression,
            CompressionWarmup = compression?.WarmupSteps ?? 0,
            CompressionClip = compression?.ClipNorm,
        };
    }
}
