using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds the code that a port to <c>loop.Step</c> has left behind: clipping, other uses of the parameters' gradients, and
/// <c>optimizer.step()</c>, without a backward pass of the program's own before them. The gradients exist only inside <c>Step</c>, so that
/// code does nothing, and leaves no trace at run time.
/// </summary>
internal sealed class LeftoverCalls(ReviewedProgram program)
{
    public const string OwnLines = "instead of loop.Step(loss), keep the lines optimizer.zero_grad(); loss.backward(); optimizer.step();";

    /// <summary>Returns a message for each call.</summary>
    /// <param name="isDistributed">Whether the job has several ranks. Each has only its own gradients after <c>loop.Backward</c>.</param>
    public IEnumerable<string> FindMistakes(bool isDistributed)
    {
        HashSet<Operation> steps = [.. program.ListCalls(nameof(DistributedLoop.Step))];
        if (steps.Count == 0) yield break;
        // The program may also train without Step, in another branch or function.
        HashSet<Operation> afterBackward = Operation.Walk(program.Graph.Operations.Where(static call => call.IsBackward), steps.Contains);
        List<Operation> accumulations = isDistributed ? [] : program.ListCalls(nameof(DistributedLoop.Backward));
        afterBackward.UnionWith(Operation.Walk(accumulations, steps.Contains).Where(static call => !call.IsOptimizerStep));
        foreach (Operation call in program.Graph.Operations)
        {
            if (afterBackward.Contains(call) || FindRemedy(call) is not { } remedy || !RepeatsWithStep(call, steps)) continue;
            string subject = call.IsOptimizerStep ? "optimizer.step()" : call.Called!.Name.Replace("get_", ".", StringComparison.Ordinal);
            yield return $"{subject} ({program.Source.Locate(call)}) needs the gradients of the whole batch, which exist only inside "
                + $"loop.Step: {OwnLines}{remedy}";
        }
    }

    // Returns the second remedy for a use of gradients, which may be empty; null for any other operation.
    private static string? FindRemedy(Operation call)
    {
        if (call.IsOptimizerStep) return " or remove the call, and pass every further optimizer to loop.Add(model, optimizer)";
        if (call.Calls(typeof(nn.utils), "clip_grad_norm_")) return " or remove the call, and write loop.Step(loss, maxNorm: 1.0)";
        if (call.Calls(typeof(nn.utils), "clip_grad_value_")) return "";
        bool isOfParameter = call.Calls(typeof(Tensor), "get_grad") && call.ListObjects(0) is [_, ..] owners
            && owners.TrueForAll(static owner => owner.Is<nn.Module>() || owner.Is<Parameter>() || owner.Is<optim.Optimizer>());
        return isOfParameter && IsUsed(call, []) ? "" : null;
    }

    // Testing a gradient for null, and clearing it, are harmless remains of zero_grad.
    private static bool IsUsed(Operation gradient, HashSet<Operation> seen)
    {
        foreach (Operation user in gradient.Users.Where(seen.Add))
        {
            if (user.CallsTorch && user.Called!.Name is not ("zero_" or "detach_" or "Dispose")) return true;
            if (user.Called is not null) continue;
            IEnumerable<Operation> copies = user.Writes.SelectMany(static write => write.Slot.Readers).Append(user);
            if (copies.Any(copy => IsUsed(copy, seen))) return true;
        }

        return false;
    }

    private static bool RepeatsWithStep(Operation call, HashSet<Operation> steps)
    {
        IEnumerable<Operation> laterSteps = Operation.Walk(call.Next, LoopSetup.CreatesLoop).Where(steps.Contains);
        return Operation.Walk(laterSteps, LoopSetup.CreatesLoop).Contains(call);
    }
}
