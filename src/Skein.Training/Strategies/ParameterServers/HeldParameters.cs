using Skein.ParameterServer.Control;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The parameters of a model that servers hold, each once: those in single precision, and copies in single precision of those in
/// half precision; also frozen ones, which may be trained in a later fit. What is frozen has no gradient there, so that it neither changes
/// nor travels. The frozen base under LoRA adapters stays on the workers. Valid until parameters move or are exchanged.
/// </summary>
internal sealed class HeldParameters
{
    private HeldParameters(NamedParameter[] all) => All = all;

    /// <summary>All of them, in the order of the model.</summary>
    public IReadOnlyList<NamedParameter> All { get; }

    /// <summary>Those that require a gradient.</summary>
    public NamedParameter[] Trained => [.. All.Where(static entry => entry.Parameter.requires_grad)];

    /// <summary>Those of <paramref name="model"/>.</summary>
    /// <param name="model">The model.</param>
    /// <param name="masterWeightsOf">Returns the copies that stand for parameters in half precision, and others as they are.</param>
    /// <exception cref="NotSupportedException">One that requires a gradient cannot be held; names it.</exception>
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

    /// <summary>Tells whether servers can hold a parameter.</summary>
    public static bool CanBeHeld(Parameter parameter) =>
        (parameter.dtype == ScalarType.Float32 || MasterWeights.IsNeededFor(parameter)) && parameter.is_contiguous();

    /// <summary>Checks that all workers train the same of them. Collective.</summary>
    /// <exception cref="InvalidOperationException">They do not; on every worker, naming the first.</exception>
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
