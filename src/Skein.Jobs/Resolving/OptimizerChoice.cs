using Skein.Training.Compression;
using Skein.Training.Models;
using Skein.Training.Optimizers;
using TorchSharp.Modules;

namespace Skein.Jobs.Resolving;

/// <summary>Makes the optimizers of <c>--optimizer</c>.</summary>
internal static class OptimizerChoice
{
    internal const string MuonName = "muon";

    private const double DecoupledDecay = 0.01;
    private const double Momentum = 0.9;
    private const double AdaptiveLearningRate = 1e-3;
    private const double PlainLearningRate = 0.01;
    private const double MuonLearningRate = 5e-3;

    // The usual 0.999 would average over more steps than most runs with Muon have.
    private const double MuonBeta2 = 0.95;

    // Muon's updates are as large as AdamW's late in a long run. Early on AdamW's are several times larger, and most recipes are short.
    private const double MuonRateFactor = 3;

    // Adagrad's first steps are as long as Adam's, and then shrink.
    private const double AdagradRateFactor = 3;

    /// <summary>The values of <c>--optimizer</c>.</summary>
    public static IReadOnlyList<string> Names { get; } = JobOption.Get("--optimizer").Declared.Choices!;

    /// <summary>Makes the optimizer that was asked for.</summary>
    internal static optim.Optimizer Create(PreparedJob asked, OptimizedParameters parameters)
    {
        TrainingPlan plan = asked.Plan;
        return plan.Optimizer == MuonName
            ? new Muon(parameters, plan.LearningRate, ConfigureMuon(asked))
            : CreateElementwise(NameLocal(asked), plan.LearningRate, plan.WeightDecay, parameters);
    }

    internal static optim.Optimizer Create(string name, double rate, double? decay, OptimizedParameters parameters) =>
        name == MuonName ? new Muon(parameters, rate, ConfigureMuon(decay)) : CreateElementwise(name, rate, decay, parameters);

    /// <summary>Makes the optimizer for a timing without a strategy, over a model's trainable parameters or copies of them.</summary>
    internal static optim.Optimizer CreateForTrial(PreparedJob asked, nn.Module model, IReadOnlyList<Parameter> trained)
    {
        double? decay = asked.Plan.WeightDecay;
        if (asked.Plan.Optimizer != MuonName) return CreateElementwise(NameLocal(asked), asked.Plan.LearningRate, decay, trained);
        IReadOnlySet<string> hidden = HiddenMatrices.FindNames(model);
        ILookup<bool, Parameter> isMatrix = ModelParameters.Of(model).Where(static entry => entry.Parameter.requires_grad).Zip(trained)
            .ToLookup(pair => hidden.Contains(pair.First.Name), static pair => pair.Second);
        return new Muon(isMatrix[true], isMatrix[false], asked.Plan.LearningRate, ConfigureMuon(asked));
    }

    /// <summary>Returns whether an optimizer shrinks the weights directly, instead of adding an L2 penalty to the gradient.</summary>
    internal static bool DecouplesDecay(string? optimizer) => optimizer is "adamw" or MuonName;

    /// <summary>Returns whether the length of an optimizer's steps does not follow the size of its gradients.</summary>
    internal static bool NormalizesGradients(string optimizer) => optimizer is "adam" or "adamw" or MuonName;

    /// <summary>Refuses Muon for a feature that cannot run it.</summary>
    /// <exception cref="UsageException">The optimizer is Muon.</exception>
    internal static void RefuseMuon(string? optimizer, string feature)
    {
        if (optimizer == MuonName) throw new UsageException($"--optimizer muon does not work with {feature}: use --optimizer adamw");
    }

    /// <summary>Returns the workload's learning rate where that suits the kind of optimizer, else the kind's own.</summary>
    public static double LearningRateOf(string optimizer, Hyperparameters defaults) => (defaults.Optimizer, optimizer) switch
    {
        _ when optimizer == defaults.Optimizer => defaults.LearningRate,
        ("adam" or "adamw", "adam" or "adamw" or "amsgrad") => defaults.LearningRate,
        ("adam" or "adamw", "adagrad") => Math.Min(PlainLearningRate, defaults.LearningRate * AdagradRateFactor),
        ("adam" or "adamw", MuonName) => defaults.LearningRate * MuonRateFactor,
        (MuonName, "adam" or "adamw") => defaults.LearningRate / MuonRateFactor,
        (_, MuonName) => MuonLearningRate,
        (_, "adam" or "adamw" or "amsgrad") => AdaptiveLearningRate,
        // In the long run momentum goes 1 / (1 - 0.9) times as far.
        ("sgd", "momentum") => defaults.LearningRate * (1 - Momentum),
        ("momentum", "sgd") => defaults.LearningRate,
        _ => PlainLearningRate,
    };

    /// <summary>Moves momentum into the compressor, where that needs it, if several workers average compressed gradients.</summary>
    internal static PreparedJob MoveMomentum(PreparedJob job)
    {
        if (job is not { Compression: not null, Strategy.Traits.StepsInLockstep: true }) return job;
        CompressionOptions given = CompressionSettings.Read(job.Spec)!;
        bool moves = job.Plan.Optimizer == "momentum" && job.Layout.DataWorkers > 1;
        (CompressionOptions compression, double left) = moves ? given.MoveMomentum(Momentum) : (given, Momentum);
        return job with { Compression = compression, CompressorHasMomentum = left == 0 };
    }

    /// <summary>Returns the name of the optimizer that runs after the compressor.</summary>
    internal static string NameLocal(PreparedJob job) => job.CompressorHasMomentum ? "sgd" : job.Plan.Optimizer;

    private static MuonOptions ConfigureMuon(PreparedJob job) => ConfigureMuon(job.Plan.WeightDecay) with { GivesThreadsMatrices = true };

    private static MuonOptions ConfigureMuon(double? decay) =>
        new() { Momentum = Momentum, Beta2 = MuonBeta2, WeightDecay = decay ?? DecoupledDecay };

    private static optim.Optimizer CreateElementwise(string name, double rate, double? decay, IReadOnlyList<Parameter> parameters)
    {
        return name switch
        {
            "sgd" => optim.SGD(parameters, rate, weight_decay: decay ?? 0),
            "momentum" => optim.SGD(parameters, rate, momentum: Momentum, weight_decay: decay ?? 0),
            "adam" => optim.Adam(parameters, rate, weight_decay: decay ?? 0),
            "adamw" => new DistributedAdam(parameters, rate, weightDecay: decay ?? DecoupledDecay),
            _ => throw new ArgumentOutOfRangeException(nameof(name), name, "no such optimizer"),
        };
    }
}
