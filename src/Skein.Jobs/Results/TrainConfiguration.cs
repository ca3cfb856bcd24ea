using Skein.ParameterServer;
using Skein.Workloads.Language;

namespace Skein.Jobs.Results;

/// <summary>The options of a run as they are kept in <c>config.json</c>, in this order. What does not apply is null.</summary>
internal sealed record TrainConfiguration
{
    private readonly ValidatedJob asked;

    private TrainConfiguration(ValidatedJob asked) => this.asked = asked;

    // A launcher describes its strategy before any data is read. A learner has no plan, so its fields have the fallbacks below.
    private PreparedJob? Prepared => asked as PreparedJob;
    private TrainingPlan? Plan => Prepared?.NetworkPlan;

    public string Workload => asked.Task.Name;
    public string Model => asked.Model;
    public LanguageOptions? Language => asked.Network?.Language;
    public string Strategy => asked.Strategy.Name;
    public int WorldSize => asked.WorldSize;
    public string? Elastic => asked.Elastic?.ToString();
    public string? Redundancy => asked.Redundancy?.ToString();
    public int Epochs => Plan?.EpochLimit ?? 1;
    public long? MaxSteps => Prepared?.MaxSteps;
    public int BatchSize => Plan?.BatchSize ?? 0;
    public int? TrainSamples { get; init; }
    public StepPlan? Progress { get; init; }
    public double? TokensPerSample => LanguageUsage.CountTokensPerSample(asked.Network);
    public string? LossUnit => Prepared?.Data is { } data ? asked.Task.GetTrainingLossUnit(data) : null;
    public string Optimizer => Plan is null ? "none" : OptimizerChoice.NameLocal(Prepared!);
    public double LearningRate => Plan?.LearningRate ?? 0;
    public double? RateAfterDivergence { get; init; }
    public int WarmupSteps => Plan?.WarmupSteps ?? 0;
    public string? LrSchedule => asked.Spec.LrSchedule;
    public LoraOptions? Lora => asked.Lora;
    public double? WeightDecay => Plan?.WeightDecay;
    public double? MaxGradientNorm => Plan?.MaxGradientNorm;
    public string Precision => asked.Precision;
    public bool? Tf32 => asked.Spec.Tf32 ? true : null;
    public bool? Deterministic => asked.Spec.Deterministic ? true : null;
    public int GradientAccumulation => Plan?.GradientAccumulation ?? 1;
    public string? Mesh { get; init; }
    public ZeroStage? Zero { get; init; }
    public string? Schedule { get; init; }
    public IReadOnlyList<int>? Split { get; init; }
    public bool? SequenceParallel { get; init; }
    public bool? ActivationCheckpointing { get; init; }
    public bool? OffloadOptimizer { get; init; }
    public string Device => asked.Device;
    public string Backend => BackendSettings.Describe(asked);
    public int BucketBytes => asked.BucketBytes;
    public long Seed => asked.Seed;
    public JobSettings? Servers { get; init; }
    public LocalSgdOptions? LocalSgd { get; init; }
    public string? Gossip { get; init; }
    public string? Topology { get; init; }
    public double? ConsensusStep { get; init; }
    public string Partition { get; init; } = "iid";
    public string? Compression => asked.Compression?.Rules.ToString();
    public double? CompressionMomentum => asked.Compression?.Momentum;
    public double? CompressionClip => asked.Compression?.ClipNorm;
    public int? CompressionWarmup => asked.Compression?.WarmupSteps;
    public string? Straggler => asked.Straggler is { } straggler ? $"{straggler.Rank}:{straggler.Factor}" : null;
    public string? Chaos => asked.Faults?.Text;
    public long? ChaosSeed => asked.Faults?.Seed;
    public long? VerifyReplicas => asked.Spec.VerifyReplicas;
    public bool? OnFunctions => asked.Spec.Functions is null ? null : true;
    public string? ChangedOptions => asked.Continued?.ChangedOptions;

    public static TrainConfiguration Of(ValidatedJob asked) =>
        asked.Strategy.Describe(new(asked) { ActivationCheckpointing = asked.Spec.ActivationCheckpointing ? true : null });
}
