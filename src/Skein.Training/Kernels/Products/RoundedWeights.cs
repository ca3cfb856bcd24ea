using System.Diagnostics.CodeAnalysis;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Products;

/// <summary>
/// The bfloat16 copies of the float32 parameters that a fit's <see cref="MixedLinear"/> layers train. Autocast would round each weight in
/// every pass, whereas the optimizer's kernel writes these copies along with the weights. Not thread-safe.
/// </summary>
/// <remarks>
/// The copies are used only within a step. A step trusts a copy only if the last update has written it, and if no operator has written any
/// of the parameters since. It rounds the others again. A strategy that changes parameters in another way must not use this class.
/// </remarks>
/// <param name="fusesUpdate">
/// Whether the optimizer's kernel may run. Replicas stay bitwise equal only if all ranks have the same answer.
/// </param>
internal sealed class RoundedWeights(bool fusesUpdate) : IDisposable
{
    [ThreadStatic]
    private static RoundedWeights? current;

    private readonly Dictionary<Tensor, Tensor> copies = new(ModelParameters.Identity);
    private readonly HashSet<Tensor> updated = new(ModelParameters.Identity);
    private long writesAtUpdate;
    private bool areFresh;

    /// <summary>The copies of this thread's step, if the optimizer's kernel is to write them; else null.</summary>
    public static RoundedWeights? ToUpdate => current is { FusesUpdate: true } ? current : null;

    private bool FusesUpdate => fusesUpdate;

    /// <summary>Returns a trained float32 parameter's copy during a step, and otherwise the given tensor.</summary>
    [return: NotNullIfNotNull(nameof(weight))]
    public static Tensor? Prefer(Tensor? weight) =>
        current is not null && weight is Parameter { dtype: ScalarType.Float32, requires_grad: true } && weight.is_contiguous()
            ? current.GetOrRound(weight)
            : weight;

    /// <summary>Makes the copies available to this thread until the result is disposed.</summary>
    public Step BeginStep()
    {
        current = this;
        areFresh = false;
        return default;
    }

    /// <summary>Returns the copy that the update must write along with a parameter, if there is one.</summary>
    public Tensor? BeginUpdate(Tensor parameter)
    {
        // An update that the GPU skips leaves the copy as it is, so the copy must be right already.
        Refresh();
        if (!copies.TryGetValue(parameter, out Tensor? copy)) return null;
        updated.Add(parameter);
        return copy;
    }

    /// <summary>Records that the copies of <see cref="BeginUpdate"/> match their parameters now.</summary>
    public void EndUpdate() => writesAtUpdate = ParameterData.CountWrites([.. updated]);

    public void Dispose()
    {
        foreach (Tensor copy in copies.Values) copy.Dispose();
        copies.Clear();
    }

    private Tensor GetOrRound(Tensor parameter)
    {
        Refresh();
        if (copies.TryGetValue(parameter, out Tensor? copy)) return copy;
        using Tensor values = parameter.detach();
        return copies[parameter] = values.to(bfloat16).DetachFromDisposeScope();
    }

    private void Refresh()
    {
        if (areFresh) return;
        areFresh = true;
        if (updated.Count > 0 && ParameterData.CountWrites([.. updated]) != writesAtUpdate) updated.Clear();
        Tensor[] stale = [.. copies.Keys.Where(parameter => !updated.Contains(parameter))];
        updated.Clear();
        Foreach.Copy(Array.ConvertAll(stale, parameter => copies[parameter]), stale);
    }

    /// <summary>The time of a step.</summary>
    public readonly struct Step : IDisposable
    {
        public void Dispose() => current = null;
    }
}
