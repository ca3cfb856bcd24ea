using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>
/// Keeps single-precision copies of parameters in half precision. The optimizer updates the copies, so that updates too small for half
/// precision add up (Micikevicius et al. 2018, "Mixed precision training", section 3.1). Parameters in single precision stand for
/// themselves. Not thread-safe.
/// </summary>
internal sealed class MasterWeights : IDisposable
{
    private readonly Dictionary<Parameter, Parameter> masters = new(ModelParameters.Identity);
    private Tensor[] halves = [];

    // The number of writes to the parameters when they were last known to be the rounded copies.
    private long writes = -1;

    public static bool IsNeededFor(Parameter parameter) => parameter.dtype is ScalarType.BFloat16 or ScalarType.Float16;

    /// <summary>
    /// Returns what the optimizer updates in the place of <paramref name="parameters"/>, in their order. A copy stays the same one, and
    /// takes values that were put into its parameter since.
    /// </summary>
    public IReadOnlyList<Parameter> Of(IReadOnlyList<Parameter> parameters) => [.. parameters.Select(Follow)];

    /// <summary>
    /// Returns the parameter that has the gradient of <paramref name="parameter"/> after <see cref="MoveGradientsFromModel"/>.
    /// </summary>
    public Parameter Of(Parameter parameter) => masters.GetValueOrDefault(parameter, parameter);

    /// <summary>The copies take what the program has written to the parameters since <see cref="CopyToModel"/>, as by clamping.</summary>
    public void CopyFromModelIfWritten()
    {
        long counted = ParameterData.CountWrites(halves);
        if (counted == writes) return;
        foreach ((Parameter half, Parameter master) in masters) CopyChangedElements(master, half);
        writes = counted;
    }

    /// <summary>Moves the gradients to the copies.</summary>
    public void MoveGradientsFromModel()
    {
        using DisposeScope scope = NewDisposeScope();
        List<Tensor> targets = [], sources = [];
        foreach ((Parameter half, Parameter master) in masters)
        {
            Tensor? gradient = half.grad;
            half.grad = null;
            if (gradient is { device_type: DeviceType.CUDA })
            {
                sources.Add(gradient);
                targets.Add(master.grad = empty_like(gradient, float32));
                continue;
            }

            master.grad = gradient?.to(float32);
            gradient?.Dispose();
        }

        if (targets.Count > 0) Foreach.Copy([.. targets], [.. sources]);
    }

    /// <summary>Rounds the copies into the parameters.</summary>
    public void CopyToModel()
    {
        using var noGradient = no_grad();
        // On the CPU, grouping the tensors would gain nothing.
        if (halves is [{ device_type: DeviceType.CUDA }, ..]) Foreach.Copy(halves, [.. masters.Values]);
        else foreach ((Parameter half, Parameter master) in masters) half.copy_(master);
        writes = ParameterData.CountWrites(halves);
    }

    /// <summary>Overwrites <paramref name="wide"/> where <paramref name="narrow"/> is no longer what it rounds to.</summary>
    public static void CopyChangedElements(Tensor wide, Tensor narrow)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor changed = narrow.ne(wide.to(narrow.dtype).to(narrow.device)).to(wide.device);
        wide.copy_(where(changed, narrow.to(wide.device).to(wide.dtype), wide));
    }

    public void Dispose()
    {
        foreach (Parameter master in masters.Values) master.Dispose();
        masters.Clear();
        halves = [];
    }

    private Parameter Follow(Parameter parameter)
    {
        if (!IsNeededFor(parameter)) return parameter;
        if (masters.TryGetValue(parameter, out Parameter? master))
        {
            CopyChangedElements(master, parameter);
            master.requires_grad = parameter.requires_grad;
            return master;
        }

        halves = [.. halves, parameter];
        using Tensor wide = parameter.detach().to(float32);
        return masters[parameter] = (Parameter)new Parameter(wide, parameter.requires_grad).DetachFromDisposeScope();
    }
}
