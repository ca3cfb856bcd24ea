using System.Reflection;
using Skein.Training.Callbacks;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds the state that a resume would lose. A slot is <em>carried</em> if one iteration of a resumable loop writes a value that is still
/// read after the next iteration has begun. That is a mistake if the slot is not restored, and its value has an <see cref="Influence"/>.
/// </summary>
/// <remarks>Wherever the code leaves a doubt, the slot counts as harmless.</remarks>
internal sealed class CarriedVariables(ReviewedProgram program)
{
    private const string Place = "after its declaration and new DistributedLoop";

    /// <summary>Returns a message for each variable on which the training or a saved model depends.</summary>
    /// <remarks>A second model also counts if it is only scored, because its score would pass for the best model's.</remarks>
    public IEnumerable<string> FindMistakes() => Find(program.ResumableLoops, static (slot, _) => !HoldsModule(slot), FindEffect)
        .Concat(Find(program.ResumableLoops, static (slot, _) => HoldsModule(slot), uses => FindEffect(uses) ?? FindOutput(uses)));

    /// <summary>Returns a message for each further metric that ends in a file, such as a history of losses.</summary>
    /// <remarks>A counter that divides no such metric may be meant to describe only this process.</remarks>
    public IEnumerable<string> FindWritten()
    {
        List<string> found = [.. Find(program.ResumableLoops, IsOnlyMetric, FindFile)];
        foreach (SourceLoop[] calls in ListSharedLoops())
        {
            // It is unknown which call trains, so only a mistake in all of them is certain.
            List<string>[] ofCalls = Array.ConvertAll(calls, loop => Find([loop], IsOnlyMetric, FindFile).ToList());
            if (Array.TrueForAll(ofCalls, static messages => messages.Count > 0)) found.AddRange(ofCalls[0]);
        }

        return found;

        Operation? FindFile(IEnumerable<Operation> uses) =>
            new Influence(program.Setup).Trace(uses).FirstOrDefault(static use => use.IsFileOutput);
    }

    /// <summary>Returns each carried variable that the program prints or plots, with the kind of the loop that carries it.</summary>
    public IEnumerable<(string Name, LoopKind Kind)> FindPrinted()
    {
        foreach (SourceLoop loop in program.ResumableLoops.Concat(ListSharedLoops().SelectMany(static calls => calls)))
        {
            foreach (Slot slot in program.Graph.Slots.Where(slot => MayBeLost(slot, loop)))
            {
                if (FindLoss(slot, loop, uses => FindOutput(uses) ?? FindPlot(slot, uses)) is null) continue;
                if (SourceVariable.Find(program, slot, loop)?.SourceName is { } name) yield return (name, loop.Kind);
            }
        }
    }

    /// <summary>Enumerates the loops that serve for both training and evaluation, each with its calls inside the epochs.</summary>
    private IEnumerable<SourceLoop[]> ListSharedLoops() =>
        from loop in program.Loops.Except(program.ResumableLoops)
        where program.MayTrain(loop) && program.ResumableLoops.Exists(epochs => epochs.Contains(loop.Head))
        group loop by (loop.Frame.Flow.Method, loop.Head.Index) into calls
        select calls.ToArray();

    private IEnumerable<string> Find(
        List<SourceLoop> loops, Func<Slot, SourceLoop, bool> qualifies, Func<IEnumerable<Operation>, Operation?> findEffect)
    {
        HashSet<Slot> reported = [];
        foreach (SourceLoop loop in loops)
        {
            foreach (Slot slot in program.Graph.Slots.Where(slot => MayBeLost(slot, loop) && qualifies(slot, loop)))
            {
                if (FindLoss(slot, loop, findEffect) is not var (write, effect)) continue;
                SourceVariable? variable = SourceVariable.Find(program, slot, loop);
                if (IsChoice(slot))
                {
                    if (variable is null || !reported.Add(slot)) continue;
                    yield return $"{DescribeLoss(variable.Description, write, effect)}: choose it in every iteration, by the epoch or by "
                        + $"a registered variable, as in {variable.Name} = epoch < 10 ? first : second;";
                }
                else if (variable is not null && StoredValue.CanStore(variable.Slot.Type))
                {
                    if (reported.Add(variable.Slot)) yield return Describe(variable, write, effect, loop);
                }
                else if (IsFieldOfPlainObject(slot) && reported.Add(slot.Owner!.Contents))
                {
                    // The program reaches the object only through an interface, as in a list of callbacks.
                    string type = slot.Owner.Type.Name;
                    yield return $"{DescribeLoss($"'{type}.{slot.Name}'", write, effect)}: keep the object in a variable, as in "
                        + $"{type} tracker = new(...); and add loop.ExtraState.Register(() => tracker);";
                }
            }
        }
    }

    private bool MayBeLost(Slot slot, SourceLoop loop)
    {
        if (loop.Contains(slot.Origin) || !slot.Writes.Exists(write => loop.Contains(write.Operation))) return false;
        // A registered module is restored in place, so the variable must keep referring to it.
        if (IsChoice(slot) || (HoldsModule(slot) && program.Setup.IsRegistered(slot))) return true;
        if (!StoredValue.CanStore(slot.Type) || program.Setup.IsRestored(slot)) return false;
        if (!slot.IsContents) return !slot.Writes.Exists(write => loop.Contains(write.Operation) && RewindsIterator(write, loop));

        Instance owner = slot.Owner!;
        // A Random without a seed draws new numbers after a resume, as it should.
        if (owner.Is<Random>()) return owner.Origin is { Called: ConstructorInfo, Operands.Length: 1 };
        // An object from outside may be a part of the model.
        return program.Setup.IsComplete && (owner.IsNew || (owner.Origin is null && owner.Is<LRScheduler>()));
    }

    // As in a dataset whose iterator counts its batches in a field, and ends with index = 0.
    private static bool RewindsIterator(Write write, SourceLoop loop) =>
        write is { Sources: [{ Instruction.Constant: 0 }], Slot.Name: not null } && write.Operation.Frame != loop.Frame
        && write.Operation.Frame.Flow.Method?.DeclaringType?.IsAssignableTo(typeof(System.Collections.IEnumerator)) == true;

    // A variable that selects among the loop's optimizers or schedulers. A resume restores their states, but not the selection.
    private bool IsChoice(Slot slot) => !slot.IsContents && slot.Values.Count > 1 && slot.Values.All(program.Setup.IsAdded);

    private Operation? FindEffect(IEnumerable<Operation> uses) => new Influence(program.Setup).FindEffect(uses);

    private Operation? FindOutput(IEnumerable<Operation> uses) =>
        new Influence(program.Setup).Trace(uses).FirstOrDefault(static use => use.IsOutput);

    // A history that reaches another library, which may plot it.
    private Operation? FindPlot(Slot slot, IEnumerable<Operation> uses) => slot is { IsContents: true, Owner.IsContainer: true }
        ? new Influence(program.Setup) { EndsAt = static use => use.IsBranch }.Trace(uses).FirstOrDefault(CallsOtherLibrary)
        : null;

    private static bool CallsOtherLibrary(Operation use) => use is { Called.DeclaringType.Namespace: { } name, Callees: [] }
        && name.Split('.')[0] is not (nameof(System) or nameof(TorchSharp) or nameof(Skein));

    private static bool HoldsModule(Slot slot) => slot.Type.IsAssignableTo(typeof(nn.Module));

    private bool IsOnlyMetric(Slot slot, SourceLoop loop) =>
        !HoldsModule(slot) && (IsMetric(slot, loop) || DividesMetric(slot, loop)) && FindLoss(slot, loop, FindEffect) is null;

    private static bool IsMetric(Slot slot, SourceLoop loop) =>
        new Dependencies(loop, slot.Writes.SelectMany(static write => write.Sources), followsConditions: false).UsesData;

    // As in total / count.
    private bool DividesMetric(Slot counter, SourceLoop loop)
    {
        HashSet<Operation> counts = TraceValues([counter]);
        List<Operation> divisions = [.. counts.Where(use => use.Verb == "div" && counts.Overlaps(use.Operands[1]))];
        if (divisions.Count == 0) return false;
        IEnumerable<Slot> carried = program.Graph.Slots.Where(slot => slot.Type.IsPrimitive && !loop.Contains(slot.Origin));
        HashSet<Operation> sums = TraceValues(carried.Where(slot => IsMetric(slot, loop)));
        return divisions.Exists(division => sums.Overlaps(division.Operands[0]));

        HashSet<Operation> TraceValues(IEnumerable<Slot> slots) =>
            [.. new Influence(program.Setup) { EndsAt = static use => use.IsBranch }.Trace(slots.SelectMany(static slot => slot.Readers))];
    }

    private static bool IsFieldOfPlainObject(Slot slot) => slot is { Name: not null, Owner: { IsNew: true } owner }
        && !owner.Is<nn.Module>() && !slot.Type.IsAssignableTo(typeof(nn.Module)) && StoredValue.CanStore(owner.Type);

    // Returns a write whose value a resume would lose, and an effect that depends on it.
    private (Write Write, Operation Effect)? FindLoss(
        Slot slot, SourceLoop loop, Func<IEnumerable<Operation>, Operation?> findEffect)
    {
        bool Overwrites(Operation operation) => operation.Writes.Exists(write => write.Slot == slot && write.Kind != WriteKind.Update);

        HashSet<Operation> exposed = Operation.Walk(loop.Starts, operation => Overwrites(operation) || operation == slot.Origin);
        List<Operation> uses = slot.Readers.FindAll(use => exposed.Contains(use) && !MayReadOnlyLatest(slot, use, loop));
        if (uses.Count == 0) return null;
        foreach (Write write in slot.Writes.Where(write => loop.Contains(write.Operation) && !IsAmbiguous(write, loop)))
        {
            HashSet<Operation> later = Operation.Walk(
                write.Operation.Next, next => Overwrites(next) || next == loop.Head || StopFlags.EndsLoop(next, write, loop));
            if (!later.Contains(loop.Head) || IsRecomputed(write, loop)) continue;
            IEnumerable<Operation> staleUses = uses.Where(use => !later.Contains(use) || !MayShareCondition(write, use, loop));
            if (findEffect(staleUses) is { } effect) return (write, effect);
        }

        return null;
    }

    // The operation changes one of several objects. That leaves no doubt if all are lists that would be lost, as in history[name].Add(x).
    private bool IsAmbiguous(Write write, SourceLoop loop) => write.Slot.IsContents && write.Operation.Writes.Exists(other =>
        other.Slot != write.Slot && other.Slot.IsContents && !(other.Slot.Owner!.IsContainer && MayBeLost(other.Slot, loop)));

    // Appending reads no older entry, and nor does history[^1], which is compiled to history[history.Count - 1].
    private static bool MayReadOnlyLatest(Slot slot, Operation use, SourceLoop loop)
    {
        if (!slot.IsContents || !slot.Owner!.IsContainer) return false;
        if (use.Writes.Exists(write => write.Slot == slot)) return true;
        if (use.Called?.Name == "get_Count") return loop.Contains(use) || use.Users.TrueForAll(IsIndexOrGuard);
        if (use.Called?.Name != "get_Item") return use.Called?.Name is "Last" or "LastOrDefault";
        // A constant index counts from the oldest entry. After the loop, a variable as the index runs over the whole history.
        bool isOfList = use.Called.DeclaringType!.IsAssignableTo(typeof(System.Collections.IList));
        if (isOfList && use.Operands[^1] is [{ Instruction.Constant: not null }]) return false;
        if (isOfList && !loop.Contains(use) && use.Operands[^1] is [{ Verb: "ldloc" or "ldarg" }]) return false;
        return use.Operands[^1] is not [{ Verb: "sub", Operands: [_, [{ Instruction.Constant: > 1 }]] }];

        static bool IsIndexOrGuard(Operation user) => user.IsBranch || user.Verb is "sub" or "cgt" or "clt" or "ceq";
    }

    // Whether a resumed program computes the value again by itself, or has no use for the old one.
    private static bool IsRecomputed(Write write, SourceLoop loop)
    {
        if (write.Kind == WriteKind.Update) return false;
        var value = new Dependencies(loop, write.Sources, followsConditions: false);
        if (value.UsesClock) return true;
        Dependencies[] conditions = [.. loop.ListConditions(write.Operation).Select(branch => new Dependencies(loop, [branch]))];
        // As in mask ??= CreateMask().
        bool replacesModule = HoldsModule(write.Slot) && write.Slot.Values.Any(module => !loop.Contains(module.Origin));
        bool mayBeCache = !write.Slot.Type.IsValueType && !value.Reads(write.Slot) && !replacesModule;
        if (mayBeCache && conditions.Any(condition => condition.Reads(write.Slot))) return true;
        // As in if (input.shape[0] != length) mask = CreateMask(input.shape[0]).
        if (mayBeCache && loop.ListConditions(write.Operation).Any(branch => Dependencies.IsOfShapes(loop, branch))) return true;

        // A resumed program passes if (epoch >= 10) again, but not if (epoch == 10) or if (epoch > 0 && epoch % 10 == 0).
        return value.FindVariation() != Variation.Data && conditions.All(static condition => condition.FindVariation() switch
        {
            Variation.None => true,
            Variation.Index => condition.UsesOrder,
            _ => false,
        });
    }

    // Whether a use may run only in the iterations in which the write has run before it, as when both test epoch % 5.
    private static bool MayShareCondition(Write write, Operation use, SourceLoop loop)
    {
        if (write.Kind == WriteKind.Update || new Dependencies(loop, write.Sources).Reads(write.Slot)) return false;
        var written = new Dependencies(loop, loop.ListConditions(write.Operation));
        if (written.FindVariation() == Variation.None) return true;
        return !written.Reads(write.Slot) && new Dependencies(loop, loop.ListConditions(use)).FindVariation() != Variation.None;
    }

    private string Describe(SourceVariable variable, Write write, Operation effect, SourceLoop loop)
    {
        string subject = $"{variable.Description} ({program.Source.Locate(write.Operation)})";
        string name = variable.Name;
        string registration = $"{Place}, add loop.ExtraState.Register(() => {name});";
        Instance? changed = write.Slot.IsContents ? write.Slot.Owner : null;
        if (changed?.Is<LRScheduler>() == true)
        {
            return $"the scheduler {subject} is unknown to the loop, so a resume would restart its schedule: pass it with its optimizer, "
                + $"as in new DistributedLoop(model, optimizer, {name}), or {registration}";
        }

        // A resume within an epoch repeats the draws at that epoch's start, so restoring the generator would give other numbers.
        bool isRandom = changed is not null && (changed.Is<Random>() || changed.Is<Generator>());
        if (isRandom && PrecedesInnerLoop(write.Operation, loop))
        {
            string creation = $"new {changed!.Type.Name}({(changed.Is<Random>() ? "epoch" : "(ulong)epoch")})";
            string remedy = variable.Slot.Type == changed.Type
                ? $"create it inside the loop from the epoch, as in var {name} = {creation};"
                : $"at the start of each epoch, replace its {changed.Type.Name} by {creation},";
            return $"{subject} would repeat its random numbers after a resume: {remedy} and if it shuffles, let it shuffle a new copy of "
                + "the samples";
        }

        // The same holds for data that each epoch reorders: a restored order would be reordered once more.
        if (changed is null && PrecedesInnerLoop(write.Operation, loop) && IsReordered(write, loop))
        {
            return $"{DescribeLoss(variable.Description, write, effect)}: leave it unchanged, and give each epoch's shuffled inputs and "
                + "labels new variables, as in var (inputs, labels) = (allInputs[order], allLabels[order]);";
        }

        // Other variables may refer to a tensor that lives through all loops, so it is restored in place.
        bool isLasting = changed is not null && !program.Loops.Exists(outer => outer.Contains(changed.Origin));
        if (isLasting && variable.Slot.Type.IsAssignableTo(typeof(Tensor)))
        {
            registration = $"{Place}, add loop.ExtraState.Register(\"{name}\", {name});";
        }
        else if (changed is null && write.Slot.Type.IsAssignableTo(typeof(nn.Module)))
        {
            registration = "create it once, as a module of its own, replace the assignment by "
                + $"{name}.load_state_dict(model.state_dict()); and {registration}";
        }

        return $"{DescribeLoss(variable.Description, write, effect)}: {registration}";
    }

    private static bool IsReordered(Write write, SourceLoop loop) => !write.Slot.Type.IsValueType
        && new Dependencies(loop, write.Sources, followsConditions: false).Operations.Any(static source =>
            source.Called?.Name is nameof(randperm) or nameof(Enumerable.Shuffle) or nameof(Enumerable.OrderBy));

    private string DescribeLoss(string variable, Write write, Operation effect) =>
        $"{variable} ({program.Source.Locate(write.Operation)}) is carried from one iteration to the next, and "
        + $"{Influence.Describe(effect)} ({program.Source.Locate(effect)}) depends on it, but a resume would reset it";

    private bool PrecedesInnerLoop(Operation operation, SourceLoop loop)
    {
        List<SourceLoop> innerLoops = program.ResumableLoops.FindAll(inner => inner != loop && loop.Contains(inner.Head));
        HashSet<Operation> later = Operation.Walk(operation.Next, next => next == loop.Head);
        return innerLoops.Exists(inner => !inner.Contains(operation) && later.Contains(inner.Head));
    }
}
