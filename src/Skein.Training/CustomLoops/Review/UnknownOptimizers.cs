using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>Finds the optimizers that a program uses in its loops, but never passes to the <see cref="DistributedLoop"/>.</summary>
internal sealed class UnknownOptimizers(ReviewedProgram program)
{
    private const string Addition = "create it before the first loop, and add loop.Add(model, optimizer); with its model";

    /// <summary>Returns a message for each optimizer that the program creates for <c>loop.Step</c>, which would ignore it.</summary>
    public IEnumerable<string> FindIgnored()
    {
        List<Operation> steps = program.ListCalls(nameof(DistributedLoop.Step));
        if (steps.Count == 0 || !program.Setup.IsComplete) yield break;
        foreach (Instance optimizer in program.Graph.Operations.Select(static operation => operation.Created).OfType<Instance>())
        {
            if (!IsUnknown(optimizer) || MayBeStepped(optimizer)) continue;
            if (!Operation.CanPrecede(optimizer.Origin, steps)) continue;
            if (!Replaces(optimizer) && !program.Loops.Exists(loop => IsUsedIn(loop, optimizer))) continue;
            yield return $"loop.Step does not know the optimizer that is created at {program.Source.Locate(optimizer.Origin!)}, and would "
                + $"never step it: {LeftoverCalls.OwnLines} or {Addition}, and choose it with loop.Step(loss, optimizer: optimizer)";
        }
    }

    /// <summary>Returns a message for each optimizer that the program steps itself, and whose model or state the loop would miss.</summary>
    /// <param name="isRestorable">Whether the job can be restored.</param>
    /// <param name="isDistributed">Whether the job has several ranks.</param>
    public IEnumerable<string> FindStepped(bool isRestorable, bool isDistributed)
    {
        if (!program.Setup.IsComplete) yield break;
        HashSet<Instance> reported = [];
        foreach (Operation step in program.Graph.Operations.Where(static operation => operation.IsOptimizerStep))
        {
            foreach (Instance optimizer in step.ListObjects(0).Where(IsUnknown))
            {
                // The step's variable may get this optimizer only after the loop.
                if (!Operation.CanPrecede(optimizer.Origin, [step])) continue;
                // An optimizer that lives for one iteration, as for an adversarial example, has no state to lose.
                List<SourceLoop> loops = program.Loops.FindAll(loop =>
                    loop.Contains(step) && Operation.Walk(loop.Starts, next => next == optimizer.Origin).Contains(step));
                string place = program.Source.Locate(optimizer.Origin ?? step);
                if (isDistributed && loops.Exists(loop => TrainsApart(optimizer, step, loop)) && reported.Add(optimizer))
                {
                    yield return $"the optimizer at {place} trains a model that the loop does not know, so each rank would train its own "
                        + "copy on its own samples: before the first loop, add loop.Add(model, optimizer); with that model and optimizer";
                }

                if (isRestorable && loops.Count > 0 && reported.Add(optimizer))
                {
                    yield return $"the optimizer at {place} is unknown to the loop, so a resume would lose its state: {Addition}";
                }
            }
        }
    }

    private bool IsUnknown(Instance instance) =>
        instance.Is<optim.Optimizer>() && (instance.IsNew || instance.Origin is null) && !program.Setup.IsAdded(instance);

    // Code that was not read may step an optimizer that it receives.
    private bool MayBeStepped(Instance optimizer) => program.Graph.Operations.Exists(call =>
        call.Called is not null && (call.IsOptimizerStep || (call.Callees.Count == 0 && !call.CallsTorch && call.Called.Name != "Dispose"))
        && call.Called.DeclaringType != typeof(DistributedLoop) && call.Operands.SelectMany(Instance.Dereference).Contains(optimizer));

    // Whether it shares a variable with one of the loop's optimizers.
    private bool Replaces(Instance optimizer) => program.Graph.Slots.Any(slot =>
        !slot.IsContents && slot.Values.Contains(optimizer) && slot.Values.Any(program.Setup.IsAdded));

    // Whether the loop creates or calls the optimizer, or calls a model that only this optimizer could train.
    private bool IsUsedIn(SourceLoop loop, Instance optimizer)
    {
        if (loop.Contains(optimizer.Origin) && !HasOtherModel(optimizer)) return true;
        HashSet<Instance> used = HasOtherModel(optimizer) ? [optimizer, .. optimizer.Contents.Values] : [optimizer];
        return program.Graph.Operations.Exists(call =>
            call.Called?.Name is "zero_grad" or "call" or "forward" && loop.Contains(call) && used.Overlaps(call.ListObjects(0)));
    }

    private bool HasOtherModel(Instance optimizer)
    {
        HashSet<Instance> models = optimizer.Contents.Values;
        return models.Count > 0 && models.All(static model => model.Is<nn.Module>() && model.IsNew)
            && !Instance.ListReachable(models).Any(program.Setup.IsTrained);
    }

    private bool TrainsApart(Instance optimizer, Operation step, SourceLoop loop)
    {
        bool splitsBatches = loop.Kind == LoopKind.Batches || program.ListCalls(nameof(DistributedLoop.Batch)).Exists(loop.Contains);
        // The program may mean one rank to train a model alone.
        bool dependsOnRank = new Dependencies(loop, loop.ListConditions(step)).Operations
            .Any(static operation => operation.Called?.Name is "get_IsMain" or "get_Rank");
        return splitsBatches && !dependsOnRank && HasOtherModel(optimizer);
    }
}
