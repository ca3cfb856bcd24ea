using System.Runtime.CompilerServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// Recomputes a module of any signature without replacing it, which a typed field or list would not allow. The call runs as usual; its
/// graph and intermediate tensors are then freed, and the outputs are connected to the inputs by a <see cref="RecomputedCall"/>.
/// </summary>
internal sealed class RecomputingHooks(string name, nn.Module module, RecomputingPass pass) : IRunsInBackward
{
    private static readonly ConditionalWeakTable<nn.Module, RecomputingHooks> Hooked = [];

    private readonly Stack<(RecomputedCall Call, DisposeScope Scope, long Writes)> running = [];
    private readonly RecomputationCheck check = new(name);

    public BackwardFailure Failure => pass.Failure;

    public static void Register(string name, nn.Module module, RecomputingPass pass)
    {
        var hooks = new RecomputingHooks(name, module, pass);
        Hooked.Add(module, hooks);
        ModuleCalls.HookWithInputs(module, hooks.Begin, hooks.End);
    }

    /// <summary>Returns a module's hooks; null if it has none.</summary>
    public static RecomputingHooks? Of(nn.Module module) => Hooked.TryGetValue(module, out RecomputingHooks? hooks) ? hooks : null;

    private void Begin(object?[] inputs)
    {
        pass.Failure.ThrowIfAny();
        if (!is_grad_enabled()) return;
        Tensor[] tensors = [.. ModuleCalls.TensorsOf(inputs)];
        running.Push((new RecomputedCall(check, module, pass, tensors), NewDisposeScope(), ParameterData.CountWrites(tensors)));
    }

    private object? End(object?[] inputs, object? output)
    {
        if (!is_grad_enabled()) return output;
        (RecomputedCall call, DisposeScope scope, long writes) = running.Pop();
        using (scope)
        {
            CheckTypes([.. inputs, output]);
            Tensor[] tensors = [.. ModuleCalls.TensorsOf(inputs)], results = [.. ModuleCalls.TensorsOf(output)];
            int[] needed = [.. Enumerable.Range(0, results.Length).Where(index => results[index].requires_grad)];
            if (needed.Length > 0)
            {
                if (ParameterData.CountWrites(tensors) != writes) throw call.ErrorOfWrite(null);
                List<Tensor> recorded = call.Record(
                    tensors, () => [.. needed.Select(index => results[index].detach())], saved => Recompute(inputs, saved, needed));
                foreach ((int index, Tensor result) in needed.Zip(recorded)) results[index] = result;
            }

            scope.MoveToOuter(results.AsEnumerable());
            return Substitute([output], results)[0];
        }
    }

    private List<Tensor> Recompute(object?[] inputs, Tensor[] saved, int[] needed)
    {
        using IDisposable? sameKernel = RecurrentLayers.BeginForward(module);
        Tensor[] results = [.. ModuleCalls.TensorsOf(ModuleCalls.Forward(module, Substitute(inputs, saved)))];
        return [.. needed.Select(index => results[index])];
    }

    private void CheckTypes(object?[] values)
    {
        foreach (object? value in values)
        {
            bool isKnown = true;
            ModuleCalls.Replace(value, static tensor => tensor, ref isKnown);
            if (isKnown || value is long[]) continue;
            throw new NotSupportedException(
                $"the module '{check.Name}' takes or returns a {value!.GetType().Name}, whose tensors activation checkpointing cannot see: "
                + "pass tensors or tuples of tensors, or select other modules with ActivationCheckpointing.Apply(model, modules)");
        }
    }

    private static object?[] Substitute(object?[] values, Tensor[] tensors)
    {
        var remaining = new Queue<Tensor>(tensors);
        bool isKnown = true;
        return Array.ConvertAll(values, value => ModuleCalls.Replace(value, _ => remaining.Dequeue(), ref isKnown));
    }
}
