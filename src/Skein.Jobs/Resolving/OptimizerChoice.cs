using System.ComponentModel;
using Skein.Training.Compression;
using Skein.Training.Optimizers;
using Skein.Workloads;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Makes the optimizers of <c>--optimizer</c>.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public static class OptimizerChoice
{
    private const double Momentum = 0.9;
    private const double AdaptiveLearningRate = 1e-3;
    private const double PlainLearningRate = 0.01;

    /// <summary>The values of <c>--optimizer</c>.</summary>
    public static IReadOnlyList<string> Names { get; } = JobOption.Get("--optimizer").Declared.Choices!;

    /// <summary>Makes the optimizer that was asked for.</summary>
    internal static optim.Optimizer Create(TrainOptions asked, IReadOnlyList<Parameter> parameters) =>
        Create(asked.Optimizer, asked.LearningRate, asked.Defaults!.WeightDecay, parameters);

    internal static optim.Optimizer Create(string name, double rate, double? decay, IReadOnlyList<Parameter> parameters)
    {
        return name switch
        {
            "sgd" => optim.SGD(parameters, rate, weight_decay: decay ?? 0),
            "momentum" => optim.SGD(parameters, rate, momentum: Momentum, weight_decay: decay ?? 0),
            "adam" => optim.Adam(parameters, rate, weight_decay: decay ?? 0),
            "adamw" => new DistributedAdam(parameters, rate, weightDecay: decay ?? 0.01),
            _ => throw new ArgumentOutOfRangeException(nameof(name), name, "no such optimizer"),
        };
    }

    /// <summary>Returns the workload's learning rate where that suits the kind of optimizer, else the kind's own.</summary>
    public static double LearningRateOf(string optimizer, Hyperparameters defaults) => (defaults.Optimizer, optimizer) switch
    {
        _ when optimizer == defaults.Optimizer => defaults.LearningRate,
        ("adam" or "adamw", "adam" or "adamw") => defaults.LearningRate,
        (_, "adam" or "adamw") => AdaptiveLearningRate,
        // In the long run momentum goes 1 / (1 - 0.9) times as far.
        ("sgd", "momentum") => defaults.LearningRate * (1 - Momentum),
        ("momentum", "sgd") => defaults.LearningRate,
        _ => PlainLearningRate,
    };

    /// <summary>Moves momentum into the compressor, where needed, if <paramref name="sharing"/> workers average gradients.</summary>
    internal static TrainOptions MoveMomentum(TrainOptions asked, int sharing)
    {
        if (asked.Optimizer != "momentum" || asked.Compression is null || sharing == 1) return asked;
        (CompressionOptions compression, double left) = asked.Compression.MoveMomentum(Momentum);
        return asked with { Optimizer = left == 0 ? "sgd" : asked.Optimizer, Compression = compression };
    }
}
