using Skein.Training.Optimizers;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The support for optimizers that are not elementwise.</content>
public abstract partial class Strategy
{
    private IReadOnlySet<string>? hiddenMatrices;

    internal OptimizerCheck OptimizerCheck => field ??= new(this);

    internal RepeatedParameterCheck RepeatedParameters => field ??= new(this);

    /// <summary>Returns the names of Muon's matrices. For a model that is to be divided, the first call must come before that.</summary>
    internal IReadOnlySet<string> FindHiddenMatrices(nn.Module attached) =>
        ShardsParameters ? hiddenMatrices ??= HiddenMatrices.FindNames(attached) : HiddenMatrices.FindNames(attached);
}
