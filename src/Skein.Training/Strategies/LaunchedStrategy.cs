using System.Text.Json;
using Skein.Training.Compression;

namespace Skein.Training.Strategies;

/// <summary>
/// The strategy that <c>skein launch</c> has chosen for a <see cref="Trainer"/> or a <see cref="DistributedLoop"/>, and passes to the
/// workers as JSON in an environment variable.
/// </summary>
internal sealed record LaunchedStrategy
{
    public const string Variable = "SKEIN_LOOP_STRATEGY", PrecisionVariable = "SKEIN_LOOP_PRECISION";

    /// <summary>The launcher's <c>--precision</c>; null without that option.</summary>
    public static string? Precision => Environment.GetEnvironmentVariable(PrecisionVariable) is { Length: > 0 } name ? name : null;

    /// <summary>Whether the launcher has <c>--elastic</c>.</summary>
    public static bool IsElastic => Environment.GetEnvironmentVariable("SKEIN_ELASTIC") is { Length: > 0 };

    /// <summary>Whether the launcher has <c>--servers</c>.</summary>
    public static bool HasServers => Environment.GetEnvironmentVariable(ParameterServerOptions.CoordinatorVariable) is { Length: > 0 };

    /// <summary>The ZeRO stage; null for another strategy.</summary>
    public ZeroStage? Zero { get; init; }

    /// <summary>The settings of local SGD, apart from its compression; null for another strategy.</summary>
    public LocalSgdOptions? LocalSgd { get; init; }

    /// <summary>Whether the strategy is <see cref="AutoStrategy"/>.</summary>
    public bool IsAuto { get; init; }

    public bool OffloadOptimizer { get; init; }

    public int? BucketBytes { get; init; }

    /// <summary>The text of the <see cref="CompressionRules"/>; null for none.</summary>
    public string? Compression { get; init; }

    public int CompressionWarmup { get; init; }

    public double? CompressionClip { get; init; }

    /// <summary>Returns the launcher's choice; null if it has made none.</summary>
    public static LaunchedStrategy? Read() =>
        Environment.GetEnvironmentVariable(Variable) is { Length: > 0 } text ? JsonSerializer.Deserialize<LaunchedStrategy>(text) : null;

    /// <summary>Converts a value of <see cref="Precision"/>; null for float32.</summary>
    public static MixedPrecision? ParsePrecision(string? name) => name switch
    {
        null or "fp32" => null,
        "bf16-mixed" => MixedPrecision.BFloat16,
        "fp16-mixed" => MixedPrecision.Float16,
        _ => throw new InvalidOperationException($"{PrecisionVariable} is '{name}': it must be fp32, bf16-mixed or fp16-mixed"),
    };

    /// <summary>Describes how the choices of the nodes' launchers differ; null if they are the same. Collective.</summary>
    public static string? FindDifference(ProcessGroup group)
    {
        if (group.WorldSize == 1) return null;
        string[] choices = group.GatherObjects((Read() ?? new()).Format());
        int other = Array.FindIndex(choices, choice => choice != choices[0]);
        if (other < 0) return null;
        IEnumerable<string> settings = choices[other].Split(',', '{', '}').Except(choices[0].Split(',', '{', '}'));
        return $"the launcher of rank {other} has other strategy options than that of rank 0 ({string.Join(", ", settings)}): "
            + "pass the same --strategy and settings on every node";
    }

    /// <summary>Returns the value of <see cref="Variable"/>.</summary>
    public string Format() => JsonSerializer.Serialize(this);

    /// <summary>Returns whether this choice names the kind of a program's own strategy, and has no setting that it would ignore.</summary>
    public bool Describes(Strategy strategy) => strategy switch
    {
        DataParallel => this == new LaunchedStrategy(),
        AutoStrategy => this == new LaunchedStrategy { IsAuto = true },
        ShardedDataParallel sharded => this == new LaunchedStrategy { Zero = sharded.Stage },
        _ => false,
    };

    public Strategy Create(ProcessGroup group)
    {
        if (IsAuto) return new AutoStrategy(group);
        if (Zero is { } stage) return new ShardedDataParallel(group, new() { Stage = stage, OffloadOptimizer = OffloadOptimizer });
        CompressionOptions? compression = Compression is null ? null : new CompressionOptions
        {
            Rules = CompressionRules.Parse(Compression),
            WarmupSteps = CompressionWarmup,
            ClipNorm = CompressionClip,
        };
        if (LocalSgd is not null) return new LocalSgd(group, LocalSgd with { Compression = compression });

        var options = new DataParallelOptions();
        if (BucketBytes is { } bytes) options = options with { BucketBytes = bytes, RefinesBuckets = false };
        return new DataParallel(group, options with { Compression = compression });
    }
}
