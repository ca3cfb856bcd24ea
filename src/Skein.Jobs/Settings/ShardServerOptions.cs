using System.Net;
using Skein.Collectives.Rendezvous;
using Skein.Core.Compression;
using Skein.Hosting.ParameterServers;
using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.ParameterServer.Staleness;
using Skein.Training.Compression;

namespace Skein.Jobs.Settings;

/// <summary>The options of a job with parameter servers, as they were written.</summary>
internal sealed record ShardServerOptions
{
    /// <summary>The number of shards, 1 or more.</summary>
    public int Servers { get; init; } = 1;

    /// <summary>The number of copies of each shard: 1, or 2 for a backup.</summary>
    public int Replicas { get; init; } = 1;

    /// <summary>The consistency: <c>bsp</c>, <c>ssp:BOUND</c> or <c>async</c>.</summary>
    public string Consistency { get; init; } = "bsp";

    /// <summary>The weight of stale gradients: <c>none</c>, <c>inverse</c>, <c>exponential:RATE</c> or <c>polynomial:ALPHA</c>.</summary>
    public string StalenessWeighting { get; init; } = "none";

    /// <summary>The optimizer as <see cref="ServerOptimizerOptions.Parse"/> reads it. Null: as the workers' option says.</summary>
    public string? Optimizer { get; init; }

    /// <summary>The factor λ of delay compensation, 0 or more.</summary>
    public float DelayCompensation { get; init; }

    /// <summary>True when data are handed out from a queue.</summary>
    public bool Balance { get; init; }

    /// <summary>Whether <c>--balance</c> is false, and not merely left out.</summary>
    internal bool EqualShares { get; init; }

    /// <inheritdoc cref="JobSettings.StepsEveryPush"/>
    internal bool StepsEveryPush { get; init; }

    /// <summary>The number of consecutive workers that push as one, 1 or more; it divides the number of workers.</summary>
    public int Aggregate { get; init; } = 1;

    /// <summary>True when NaN and infinity are applied, and a run goes on with them, whatever its strategy.</summary>
    public bool AllowNonFinite { get; init; }

    /// <summary>The compression of the workers' gradients, as <see cref="CompressionRules.Parse"/> reads it.</summary>
    public string Compression { get; init; } = "none";

    /// <summary>The flags that apply only to jobs with parameter servers.</summary>
    public static IReadOnlyList<string> Options { get; } =
    [
        .. JobOption.Of(HelpGroup.ParameterServers).Select(static option => option.Name).Except(["--coordinator"]),
        "--balance", "--compression",
    ];

    /// <summary>Returns a job's options, unchecked.</summary>
    public static ShardServerOptions Of(JobSpec spec) => new()
    {
        Servers = spec.Servers ?? 1,
        Replicas = spec.Replicas ?? 1,
        Consistency = spec.Consistency ?? "bsp",
        StalenessWeighting = spec.StalenessWeighting ?? "none",
        Optimizer = spec.ServerOptimizer,
        DelayCompensation = spec.DelayCompensation ?? 0,
        Balance = spec.Balance,
        EqualShares = spec.RequestedBalance == false,
        Aggregate = spec.Aggregate ?? 1,
        AllowNonFinite = spec.AllowNonFinite,
        Compression = spec.Compression ?? "none",
    };

    /// <summary>Returns the longest time that a job's processes wait for each other.</summary>
    public static TimeSpan ReadTimeout() => LauncherEnvironment.ReadTimeout() ?? TimeSpan.FromSeconds(300);

    /// <summary>Parses a coordinator's address.</summary>
    /// <exception cref="UsageException">It is not HOST:PORT.</exception>
    public static (string Host, int Port) ParseCoordinator(string address) =>
        Usage.Refusing(static error => error is RendezvousException, () => ParameterServerOptions.ParseAddress(address));

    /// <summary>Returns the settings that launch the servers as <c>skein parameter-server serve</c> processes.</summary>
    /// <param name="command">The program and leading arguments that start <c>skein</c>.</param>
    /// <param name="settings">The result of <see cref="ToSettings"/>.</param>
    /// <param name="started">Receives the coordinator's address.</param>
    /// <param name="more">Returns further arguments of a server, by its index; null for none.</param>
    public ServerLaunch ToLaunch(
        IReadOnlyList<string> command, JobSettings settings, Action<IPEndPoint> started, Func<int, IEnumerable<string>>? more = null) =>
        new()
        {
            Settings = settings,
            Replicas = Replicas,
            RanksPerWorker = Aggregate,
            Program = command[0],
            Arguments = number => [.. command.Skip(1), "parameter-server", "serve", .. more?.Invoke(number) ?? []],
            Started = started,
        };

    /// <summary>Validates the options, and returns the settings that all servers and workers share.</summary>
    /// <param name="workers">The number of workers that the job begins with.</param>
    /// <param name="optimizer">The optimizer that a single process would run.</param>
    /// <param name="weightDecay">The weight decay of that.</param>
    /// <param name="seed">Seeds the embedding tables.</param>
    /// <param name="timeout">The longest wait.</param>
    /// <exception cref="FormatException">Something is unknown.</exception>
    /// <exception cref="UsageException">Something does not fit.</exception>
    public JobSettings ToSettings(int workers, string optimizer, double weightDecay, long seed, TimeSpan timeout)
    {
        new JobSpec { Servers = Servers, DelayCompensation = DelayCompensation }.Check("--servers", "--delay-compensation");
        if (Replicas is not (1 or 2)) throw new UsageException($"--replicas is {Replicas}: it must be 1, or 2 for a backup of each shard");
        Consistency consistency = Skein.ParameterServer.Staleness.Consistency.Parse(Consistency);
        StalenessWeighting weighting = Skein.ParameterServer.Staleness.StalenessWeighting.Parse(StalenessWeighting);
        if (consistency.Synchronous)
        {
            if (weighting != Skein.ParameterServer.Staleness.StalenessWeighting.Parse("none"))
            {
                throw new UsageException("--staleness-weighting needs --consistency ssp:BOUND or async: with bsp no gradient is stale");
            }

            if (StepsEveryPush)
            {
                throw new UsageException("--step-every-push needs --consistency ssp:BOUND or async: with bsp a step has all pushes");
            }

            if (DelayCompensation > 0)
            {
                throw new UsageException("--delay-compensation needs --consistency ssp:BOUND or async: with bsp no gradient is delayed");
            }
        }

        if (Balance && consistency.Bound is not null)
        {
            throw new UsageException(
                $"--balance needs --consistency async: with {consistency} no worker may take more steps than "
                + $"another{(consistency.Synchronous ? "" : " but for the bound")}");
        }

        if (Aggregate < 1 || workers % Aggregate != 0)
        {
            throw new UsageException($"--aggregate is {Aggregate}: it must be a divisor of the {workers} workers");
        }

        if (Aggregate > 1 && Balance)
        {
            throw new UsageException(
                "--aggregate cannot be combined with --balance: workers that aggregate their gradients must step in lockstep");
        }

        string name = Optimizer ?? optimizer;
        ServerOptimizerOptions rule = ServerOptimizerOptions.Parse(name);
        bool saysDecay = name.Contains("weight-decay", StringComparison.Ordinal);
        // Another optimizer's L2 penalty says nothing about AdamW's decoupled decay.
        saysDecay |= rule.Kind == ServerOptimizerKind.AdamW && optimizer != "adamw";
        return new JobSettings
        {
            Servers = Servers,
            Workers = workers / Aggregate,
            Consistency = consistency.ToString(),
            StalenessWeighting = weighting.ToString(),
            Optimizer = saysDecay ? rule : rule with { WeightDecay = weightDecay },
            DelayCompensation = DelayCompensation,
            Elastic = Balance,
            EqualShares = EqualShares,
            StepsEveryPush = StepsEveryPush,
            AllowNonFinite = AllowNonFinite,
            Compression = ReadCompression(),
            Seed = seed,
            TimeoutSeconds = timeout.TotalSeconds,
        };
    }

    private string ReadCompression()
    {
        var rules = CompressionRules.Parse(Compression);
        return rules.Specs.Count() == 1 && !rules.Common.NeedsAllReduce
            ? rules.ToString()
            : throw new UsageException(
                $"--compression is {rules}: parameter servers take {CompressionMethod.PointToPointChoices}, for all parameters alike");
    }
}
