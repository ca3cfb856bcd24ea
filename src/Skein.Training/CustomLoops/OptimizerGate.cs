using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Keeps the program's <c>optimizer.step()</c> from applying gradients that are not those of the global batch. TorchSharp has no hook for
/// that call, but an optimizer enumerates its groups' parameters in each step. So a closed gate puts another sequence in their place.
/// </summary>
internal sealed class OptimizerGate(LoopModels models)
{
    private readonly List<(ParamGroup Group, IEnumerable<Parameter> Parameters)> replaced = [];

    /// <summary>Until <see cref="Open"/>, hides the parameters from the optimizers' steps.</summary>
    /// <param name="onStep">Called on the program's thread when an optimizer tries to step. It may throw.</param>
    public void Close(Action onStep)
    {
        Open();
        foreach (ParamGroup group in models.Optimizers.SelectMany(static known => known.Optimizer.ParamGroups.OfType<ParamGroup>()))
        {
            replaced.Add((group, group.Parameters));
            group.Parameters = HideFromStep(group.Parameters, onStep);
        }
    }

    public void Open()
    {
        foreach ((ParamGroup group, IEnumerable<Parameter> parameters) in replaced) group.Parameters = parameters;
        replaced.Clear();
    }

    // A step runs under no_grad, unlike zero_grad and the program's own uses of the parameters.
    internal static IEnumerable<Parameter> HideFromStep(IEnumerable<Parameter> parameters, Action onStep)
    {
        if (!is_grad_enabled())
        {
            onStep();
            yield break;
        }

        foreach (Parameter parameter in parameters) yield return parameter;
    }
}
