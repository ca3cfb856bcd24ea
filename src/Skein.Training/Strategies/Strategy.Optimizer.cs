using Skein.Training.Optimizers;
using Skein.Training.Strategies.Optimizers;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The checks of optimizers, and the support for Muon, which updates whole matrices instead of single elements.</content>
public abstract partial class Strategy
{
    private IReadOnlySet<string>? hiddenMatrices;

    /// <summary>Refuses optimizers that would give another result under this strategy than in one process.</summary>
    internal OptimizerCheck OptimizerCheck => field ??= new(this);

    /// <summary>Handles the parameters that an optimizer lists repeatedly.</summary>
    internal RepeatedParameterCheck RepeatedParameters => field ??= new(this);

    /// <summary>
    /// Returns the names of the hidden weight matrices, which Muon orthogonalizes. A strategy that shards the model caches them, so the
    /// first call must come before sharding.
    /// </summary>
    internal IReadOnlySet<string> FindHiddenMatrices(nn.Module attached) =>
        ShardsParameters ? hiddenMatrices ??= HiddenMatrices.FindNames(attached) : HiddenMatrices.FindNames(attached);
}
