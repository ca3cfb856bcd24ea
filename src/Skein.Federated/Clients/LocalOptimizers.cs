using Skein.Training.Optimizers;
using TorchSharp.Modules;

namespace Skein.Federated.Clients;

/// <summary>The optimizers that a coordinator can request by name.</summary>
internal static class LocalOptimizers
{
    // A round has too few steps for the usual, longer averages.
    private static readonly MuonOptions ShortAverages = new() { Momentum = 0.9, Beta2 = 0.95 };

    public static optim.Optimizer Create(LocalTraining plan, nn.Module model, Parameter[] trained) => plan.Optimizer == LocalTraining.Muon
        ? new Muon(model, plan.LearningRate, ShortAverages with { WeightDecay = plan.WeightDecay ?? 0 })
        : Create(plan, trained);

    private static optim.Optimizer Create(LocalTraining plan, Parameter[] parameters) => (plan.Optimizer, plan.WeightDecay ?? 0) switch
    {
        (LocalTraining.Sgd, 0) => new PlainSgd(parameters, plan.LearningRate),
        (LocalTraining.Sgd, var decay) => optim.SGD(parameters, plan.LearningRate, weight_decay: decay),
        ("momentum", var decay) => optim.SGD(parameters, plan.LearningRate, momentum: 0.9, weight_decay: decay),
        ("adam", 0) => new DistributedAdam(parameters, plan.LearningRate),
        ("adam", var decay) => optim.Adam(parameters, plan.LearningRate, weight_decay: decay),
        _ => new DistributedAdam(parameters, plan.LearningRate, weightDecay: plan.WeightDecay ?? 0.01),
    };
}
