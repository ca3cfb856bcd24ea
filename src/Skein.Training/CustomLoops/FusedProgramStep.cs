using System.Collections.ObjectModel;
using System.Diagnostics;
using System.Reflection;
using System.Runtime.CompilerServices;
using Skein.Core;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Makes the program's own <c>optimizer.step()</c> on a GPU a <see cref="FusedOptimizer"/>'s, which launches one kernel instead of ten for
/// each parameter. TorchSharp has no hook for that call, so this class stands in for the optimizer's list of groups. When TorchSharp's step
/// enumerates the list, the fused step runs, and leaves no group to update. Any other caller gets the groups.
/// </summary>
internal sealed class FusedProgramStep(OptimizerHelper optimizer, IList<ParamGroup> groups)
    : Collection<ParamGroup>(groups), IEnumerable<ParamGroup>
{
    private static readonly FieldInfo Groups = TorchSharpInternals.FindField(typeof(optim.Optimizer), "_parameter_groups");

    private bool isStepping;

    /// <summary>Fuses an optimizer's steps until the result is disposed; null if it is not an optimizer in C# on a GPU.</summary>
    public static IDisposable? Install(optim.Optimizer optimizer)
    {
        if (optimizer is not OptimizerHelper helper) return null;
        if (helper.parameters().Any(static parameter => parameter is { IsInvalid: false, device_type: not DeviceType.CUDA })) return null;
        var groups = (IList<ParamGroup>)Groups.GetValue(optimizer)!;
        Groups.SetValue(optimizer, new FusedProgramStep(helper, groups));
        return new OnDispose(() => Groups.SetValue(optimizer, groups));
    }

    [MethodImpl(MethodImplOptions.NoInlining)]
    IEnumerator<ParamGroup> IEnumerable<ParamGroup>.GetEnumerator()
    {
        // A step runs under no_grad, and other callers rarely do. So they seldom pay for the look at the stack.
        bool isStep = !isStepping && !is_grad_enabled() && IsStep(new StackFrame(skipFrames: 1).GetMethod());
        return isStep && TryStep() ? Enumerable.Empty<ParamGroup>().GetEnumerator() : GetEnumerator();
    }

    private static bool IsStep(MethodBase? caller) => caller?.Name == "_step" && caller.DeclaringType == typeof(OptimizerHelper);

    private bool TryStep()
    {
        isStepping = true;
        try
        {
            if (!FusedOptimizer.TryStep(optimizer)) return false;
            ParameterData.MarkUpdated(optimizer);
            return true;
        }
        finally
        {
            isStepping = false;
        }
    }
}
