using System.Collections;
using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The distinct parameters that this rank's optimizer updates: the model's own parameters, FP32 master weights of half-precision parameters
/// (Micikevicius et al. 2018, "Mixed precision training", section 3.1), or this rank's shards.
/// </summary>
public sealed class OptimizedParameters : IReadOnlyList<Parameter>
{
    private readonly Strategy strategy;
    private readonly nn.Module model;
    private IReadOnlyList<Parameter> parameters;

    internal OptimizedParameters(Strategy strategy, nn.Module model)
    {
        this.strategy = strategy;
        this.model = model;
        parameters = strategy.Layout.GetOptimizedParameters(byName: false);
    }

    /// <inheritdoc/>
    public int Count => parameters.Count;

    /// <inheritdoc/>
    public Parameter this[int index] => parameters[index];

    /// <summary>
    /// Returns the parameters with their names in the full model, for building optimizer parameter groups (such as no weight decay for
    /// biases). Call it before creating the optimizer: it splits shards that span several parameters into one piece per parameter.
    /// </summary>
    public IReadOnlyList<OptimizedParameter> ByName()
    {
        parameters = strategy.Layout.GetOptimizedParameters(byName: true);
        return
        [
            .. strategy.Layout.Holders(model).Where(static holder => holder.IsTrained)
                .Select(static holder => new OptimizedParameter(holder.Pieces[0].Name, holder.Parameter, holder.Pieces[0].Placement)),
        ];
    }

    /// <inheritdoc/>
    public IEnumerator<Parameter> GetEnumerator() => parameters.GetEnumerator();

    IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();

    /// <summary>Returns the names of the full model's parameters that Muon orthogonalizes.</summary>
    internal IReadOnlySet<string> FindHiddenMatrices() => strategy.FindHiddenMatrices(model);
}

/// <summary>A model parameter, or this rank's shard of it, as seen by the optimizer.</summary>
/// <param name="Name">The parameter's name in the full model.</param>
/// <param name="Parameter">The tensor to pass to the optimizer.</param>
/// <param name="Placement">The elements of the full parameter that it holds, and the full shape.</param>
public sealed record OptimizedParameter(string Name, Parameter Parameter, Placement Placement);
