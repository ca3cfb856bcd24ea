using Skein.ParameterServer.Control;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// The list of a model's parameters that the parameter servers hold: float32 parameters, and the float32 master weights of half-precision
/// ones. A tied parameter appears once. The list is valid until parameters are moved or replaced.
/// </summary>
/// <remarks>
/// Frozen parameters are included, because a later training run may unfreeze them. They get no gradient, so they neither change nor are
/// transferred again. The frozen base model under LoRA adapters stays on the workers.
/// </remarks>
internal sealed class HeldParameters
{
    private HeldParameters(NamedParameter[] all) => All = all;

    /// <summary>All held parameters, in the model's order.</summary>
    public IReadOnlyList<NamedParameter> All { get; }

    /// <summary>The held parameters that require a gradient.</summary>
    public NamedParameter[] Trained => [.. All.Where(static entry => entry.Parameter.requires_grad)];

    /// <summary>Lists the parameters of a model that the servers hold.</summary>
    /// <param name="model">The model.</param>
    /// <param name="masterWeightsOf">Replaces half-precision parameters by their master weights, and returns others unchanged.</param>
    /// <exception cref="NotSupportedException">The servers cannot hold a trainable parameter. The message names it.</exception>
    public static HeldParameters Of(nn.Module model, Func<IReadOnlyList<Parameter>, IReadOnlyList<Parameter>> masterWeightsOf)
    {
        IReadOnlyList<NamedParameter> parameters = ModelParameters.Of(model);
        foreach ((string name, Parameter parameter) in parameters)
        {
            if (parameter.requires_grad && !CanBeHeld(parameter))
            {
                string order = parameter.is_contiguous() ? "" : ", and not contiguous";
                throw new NotSupportedException(
                    $"parameter '{name}' is {parameter.dtype}{order}; parameter servers support only contiguous "
                    + "float32, bfloat16 and float16 tensors");
            }
        }

        IReadOnlySet<string> frozenBase = Lora.BaseNames(model);
        NamedParameter[] held = [.. parameters.Where(entry => CanBeHeld(entry.Parameter) && !frozenBase.Contains(entry.Name))];
        IReadOnlyList<Parameter> values = masterWeightsOf([.. held.Select(static entry => entry.Parameter)]);
        return new HeldParameters([.. held.Zip(values, static (entry, value) => entry with { Parameter = value })]);
    }

    /// <summary>Returns whether the servers can hold a parameter.</summary>
    public static bool CanBeHeld(Parameter parameter) =>
        (parameter.dtype == ScalarType.Float32 || MasterWeights.IsNeededFor(parameter)) && parameter.is_contiguous();

    /// <summary>Checks that all workers have frozen the same parameters. Collective.</summary>
    /// <exception cref="InvalidOperationException">The workers differ. Every worker throws, and names the first such parameter.</exception>
    public void CheckSameTrainable(JobMember member)
    {
        SumResult all = member.AllReduce([.. All.Select(static entry => entry.Parameter.requires_grad ? 1.0 : 0)]);
        foreach (((string name, Parameter parameter), double trained) in All.Zip(all.Sums))
        {
            if (trained == 0 || trained == all.Workers.Count) continue;
            throw new InvalidOperationException(
                $"{trained} of {all.Workers.Count} workers train the parameter '{name}' and the others have it frozen (on worker "
                + $"{member.Id} it is {(parameter.requires_grad ? "trainable" : "frozen")}): freeze the same parameters on all workers");
        }
    }
}
