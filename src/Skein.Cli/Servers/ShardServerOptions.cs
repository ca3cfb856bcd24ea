using Skein.ParameterServer;
using Skein.Training.Compression;

namespace Skein.Cli.Servers;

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

    /// <summary>The number of consecutive workers that push as one, 1 or more; it divides the number of workers.</summary>
    public int Aggregate { get; init; } = 1;

    /// <summary>True when NaN and infinity are applied, and a run goes on with them, whatever its strategy.</summary>
    public bool AllowNonFinite { get; init; }

    /// <summary>The compression of the workers' gradients, as <see cref="CompressionRules.Parse"/> reads it.</summary>
    public string Compression { get; init; } = "none";

    /// <summary>Checks the options, and returns what the members of the job agree on.</summary>
    /// <param name="workers">The number of workers that the job begins with.</param>
    /// <param name="optimizer">The optimizer that a single process would run.</param>
    /// <param name="weightDecay">The weight decay of that.</param>
    /// <param name="seed">What tables begin with follows from it.</param>
    /// <param name="timeout">The longest wait.</param>
    /// <exception cref="FormatException">Something is unknown.</exception>
    /// <exception cref="UsageException">Something does not fit.</exception>
    public JobSettings ToSettings(int workers, string optimizer, double weightDecay, long seed, TimeSpan timeout)
    {
        Usage.AtLeast("--servers", Servers, 1);
        if (Replicas is not (1 or 2)) throw new UsageException($"--replicas is {Replicas}: it must be 1, or 2 for a backup of each shard");
        if (DelayCompensation < 0 || !float.IsFinite(DelayCompensation))
        {
            throw new UsageException($"--delay-compensation is {DelayCompensation}: it must be at least 0");
        }

        Consistency consistency = ParameterServer.Consistency.Parse(Consistency);
        StalenessWeighting weighting = ParameterServer.StalenessWeighting.Parse(StalenessWeighting);
        if (consistency.Synchronous)
        {
            if (weighting != ParameterServer.StalenessWeighting.Parse("none"))
            {
                throw new UsageException("--staleness-weighting needs --consistency ssp:BOUND or async: with bsp no gradient is stale");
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
        if (Optimizer is null && name == "adamw")
        {
            throw new UsageException("parameter servers do not support adamw: use --server-optimizer sgd, momentum, adam or adagrad");
        }

        ServerOptimizerOptions rule = ServerOptimizerOptions.Parse(name);
        bool saysDecay = name.Contains("weight-decay", StringComparison.Ordinal);
        return new JobSettings
        {
            Servers = Servers,
            Workers = workers / Aggregate,
            Consistency = consistency.ToString(),
            StalenessWeighting = weighting.ToString(),
            Optimizer = saysDecay ? rule : rule with { WeightDecay = weightDecay },
            DelayCompensation = DelayCompensation,
            Elastic = Balance,
            AllowNonFinite = AllowNonFinite,
            Compression = ReadCompression(),
            Seed = seed,
            TimeoutSeconds = timeout.TotalSeconds,
        };
    }

    private string ReadCompression()
    {
        var rules = CompressionRules.Parse(Compression);
        return rules.Specs.Count() == 1 && rules.Common.Name is not ("powersgd" or "signsgd:majority" or "auto")
            ? rules.ToString()
            : throw new UsageException(
                $"--compression is {rules}: parameter servers take fp16, bf16, int8, qsgd:BITS, topk:RATIO, randomk:RATIO or signsgd, "
                + "for all parameters alike");
    }
}
