using Skein.ParameterServer;
using Skein.Training;
using Skein.Workloads.Language;

namespace Skein.Jobs;

/// <summary>The options of a run as they are kept in <c>config.json</c>, in this order. What does not apply is null.</summary>
internal sealed record TrainConfiguration
{
    public required string Workload { get; init; }
    public required string Model { get; init; }
    public required LanguageOptions? Language { get; init; }
    public required string Strategy { get; init; }
    public required int WorldSize { get; init; }
    public required string? Elastic { get; init; }
    public required string? Redundancy { get; init; }
    public required int Epochs { get; init; }
    public required long? MaxSteps { get; init; }
    public required int BatchSize { get; init; }
    public int? TrainSamples { get; init; }
    public required string Optimizer { get; init; }
    public required double LearningRate { get; init; }
    public required int WarmupSteps { get; init; }
    public string? LrSchedule { get; init; }
    public LoraOptions? Lora { get; init; }
    public required double? WeightDecay { get; init; }
    public double? MaxGradientNorm { get; init; }
    public required string Precision { get; init; }
    public required int GradientAccumulation { get; init; }
    public string? Mesh { get; init; }
    public ZeroStage? Zero { get; init; }
    public string? Schedule { get; init; }
    public IReadOnlyList<int>? Split { get; init; }
    public bool? SequenceParallel { get; init; }
    public bool? ActivationCheckpointing { get; init; }
    public bool? OffloadOptimizer { get; init; }
    public required string Device { get; init; }
    public required int BucketBytes { get; init; }
    public required long Seed { get; init; }
    public JobSettings? Servers { get; init; }
    public LocalSgdOptions? LocalSgd { get; init; }
    public string? Gossip { get; init; }
    public string? Topology { get; init; }
    public double? ConsensusStep { get; init; }
    public string Partition { get; init; } = "iid";
    public required string? Compression { get; init; }
    public required double? CompressionMomentum { get; init; }
    public required double? CompressionClip { get; init; }
    public required int? CompressionWarmup { get; init; }
    public required string? Straggler { get; init; }
    public required string? Chaos { get; init; }
    public required long? ChaosSeed { get; init; }
    public required long? VerifyReplicas { get; init; }

    public static TrainConfiguration Of(TrainOptions asked) => asked.Strategy.Describe(new TrainConfiguration
    {
        Workload = asked.Task.Name,
        Model = asked.Model,
        Language = asked.Network?.Language,
        Strategy = asked.Strategy.Name,
        WorldSize = asked.WorldSize,
        Elastic = asked.Elastic?.ToString(),
        Redundancy = asked.Redundancy?.ToString(),
        Epochs = asked.Epochs,
        MaxSteps = asked.Spec.MaxSteps,
        BatchSize = asked.BatchSize,
        Optimizer = asked.Optimizer,
        LearningRate = asked.LearningRate,
        WarmupSteps = asked.Defaults?.WarmupSteps ?? 0,
        LrSchedule = asked.Spec.LrSchedule,
        Lora = asked.Lora,
        WeightDecay = asked.Defaults?.WeightDecay,
        MaxGradientNorm = asked.Strategy is ServerTraining ? null : asked.Defaults?.MaxGradientNorm,
        Precision = asked.Precision,
        GradientAccumulation = asked.GradientAccumulation,
        ActivationCheckpointing = asked.Spec.ActivationCheckpointing ? true : null,
        Device = asked.Device,
        BucketBytes = asked.BucketBytes,
        Seed = asked.Seed,
        Compression = asked.Compression?.Rules.ToString(),
        CompressionMomentum = asked.Compression?.Momentum,
        CompressionClip = asked.Compression?.ClipNorm,
        CompressionWarmup = asked.Compression?.WarmupSteps,
        Straggler = asked.Straggler is { } straggler ? $"{straggler.Rank}:{straggler.Factor}" : null,
        Chaos = asked.Faults?.Text,
        ChaosSeed = asked.Faults?.Seed,
        VerifyReplicas = asked.Spec.VerifyReplicas,
    });
}
