using Skein.ParameterServer.Optimizers;

namespace Skein.ParameterServer.Client;

/// <summary>Per-parameter optimizer settings on the servers, like a parameter group in PyTorch.</summary>
/// <param name="RateFactor">The factor applied to each push's learning rate, at least 0.</param>
/// <param name="WeightDecay">Overrides <see cref="ServerOptimizerOptions.WeightDecay"/>.</param>
internal readonly record struct ParameterRule(double RateFactor, double WeightDecay);
