using TorchSharp.Modules;

namespace Skein.Federated;

/// <summary>Creates a client's optimizer for one round. Its state, such as momentum, is discarded when the round ends.</summary>
/// <param name="parameters">The model's trainable parameters.</param>
/// <param name="learningRate">The round's learning rate.</param>
public delegate optim.Optimizer LocalOptimizer(IReadOnlyList<Parameter> parameters, double learningRate);
