using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Federated;

/// <summary>Creates a client's optimizer for one round. Its state, such as momentum, is discarded when the round ends.</summary>
/// <param name="parameters">The model's trainable parameters.</param>
/// <param name="learningRate">The round's learning rate.</param>
public delegate optim.Optimizer LocalOptimizer(IReadOnlyList<Parameter> parameters, double learningRate);

/// <summary>The optimizers that a coordinator can request by name.</summary>
internal static class LocalOptimizers
{
    /// <summary>Returns the factory for one of <see cref="LocalTraining.Optimizers"/>; null for any other name.</summary>
    public static LocalOptimizer? Find(string name) => name switch
    {
        LocalTraining.Sgd => static (parameters, rate) => new PlainSgd([.. parameters], rate),
        "momentum" => static (parameters, rate) => optim.SGD(parameters, rate, momentum: 0.9),
        "adam" => static (parameters, rate) => new DistributedAdam(parameters, rate, weightDecay: 0),
        "adamw" => static (parameters, rate) => new DistributedAdam(parameters, rate, weightDecay: 0.01),
        _ => null,
    };
}
