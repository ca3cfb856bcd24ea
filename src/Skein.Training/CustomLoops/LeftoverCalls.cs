using System.Reflection;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Finds the calls that a port to <see cref="DistributedLoop"/> has left behind: <c>clip_grad_norm_</c> and <c>optimizer.step()</c> without
/// a backward pass before them. Gradients then exist only inside <c>Step</c>, so those calls do nothing. They also leave no trace, and
/// TorchSharp has no hooks for them, so this class reads the compiled code of the method that calls <c>Step</c>.
/// </summary>
internal static class LeftoverCalls
{
    /// <summary>Warns of the leftover calls in the program's innermost method on the stack.</summary>
    public static void WarnOfCaller(Action<string> warn)
    {
        if (ProgramCode.ListCallers() is not [MethodBase caller, ..]) return;

        // The method may also train without Skein, in another branch. The calls there follow a backward pass.
        bool mayClip = false;
        bool mayStep = false;
        foreach (MemberInfo member in ProgramCode.ListMembers(caller))
        {
            if (member is not MethodInfo { DeclaringType: { } type, Name: var name }) continue;
            bool isOfLoop = type == typeof(DistributedLoop);
            if ((type == typeof(Tensor) && name == nameof(Tensor.backward)) || (isOfLoop && name == nameof(DistributedLoop.Backward)))
            {
                mayClip = true;
                mayStep = !isOfLoop;
            }
            else if (isOfLoop && name == nameof(DistributedLoop.Step))
            {
                mayClip = false;
                mayStep = false;
            }
            else if (type.IsAssignableTo(typeof(optim.Optimizer)) && name == nameof(optim.Optimizer.step))
            {
                if (!mayStep) warn(DescribeStep());
                mayClip = false;
            }
            else if (type == typeof(nn.utils) && name.StartsWith("clip_grad_", StringComparison.Ordinal) && !mayClip)
            {
                warn(DescribeClipping(name));
            }
        }
    }

    private static string DescribeStep() =>
        "the program still calls optimizer.step() beside loop.Step, which steps only the loop's optimizers and then clears the gradients: "
        + "remove that call, and pass every further optimizer to loop.Add(model, optimizer)";

    private static string DescribeClipping(string name)
    {
        string remedy = name == nameof(nn.utils.clip_grad_norm_)
            ? "remove it, and pass its limit to Step, as in loop.Step(loss, maxNorm: 1.0)"
            : "remove it, and clip by norm instead, as in loop.Step(loss, maxNorm: 1.0)";
        return $"{name} clips nothing, because the gradients exist only inside loop.Step(loss): {remedy}";
    }
}
