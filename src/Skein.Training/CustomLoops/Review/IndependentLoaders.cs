using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds the passes whose next batch can be loaded while the loop's body runs, because the body shares no state with the loader's dataset
/// and collate function.
/// </summary>
/// <remarks>
/// Their code is not read, so they count as using every object that they refer to, and every static field. Wherever the code leaves a
/// doubt, a pass is not independent.
/// </remarks>
internal sealed class IndependentLoaders(ReviewedProgram program)
{
    private readonly List<Slot> statics = [.. program.Graph.Slots.Where(IsStatic)];

    /// <summary>Returns the places of their calls of <c>Batches</c>.</summary>
    public HashSet<LoopCall> Find() =>
    [
        .. from call in program.ListCalls(nameof(DistributedLoop.Batches))
           group call by WholeEvaluations.Locate(call) into place
           where place.Key.Line > 0 && place.All(IsIndependent)
           select place.Key,
    ];

    // The compiler's own static fields only cache delegates.
    private static bool IsStatic(Slot slot) => slot is { Owner: null, Frame: null, Name: not null };

    private static bool IsLoader(Instance instance) =>
        instance.Origin is { CallsTorch: true } && instance.Type.Name.Contains(nameof(utils.data.DataLoader), StringComparison.Ordinal);

    private static bool HasState(Instance instance) => !instance.Is<Device>() && instance.Type.Name != "<>c";

    // As in loader.Count and loader.dataset.Count.
    private static bool ReadsSize(Operation use) =>
        use.Called?.Name is "get_Count" or "get_batch_size" || (use.Called?.Name == "get_dataset" && use.Users.TrueForAll(ReadsSize));

    // The dataset may read that file or variable, but hardly TensorBoard's events.
    private static bool ChangesSurroundings(Operation call) => call.Called?.DeclaringType == typeof(File)
        || call.Calls(typeof(Environment), nameof(Environment.SetEnvironmentVariable))
        || (call.IsFileOutput && call.Called!.DeclaringType != typeof(SummaryWriter));

    private static HashSet<Instance> ListState(IEnumerable<Instance> roots)
    {
        HashSet<Instance> found = [];
        var pending = new Stack<Instance>(roots);
        while (pending.TryPop(out Instance? current))
        {
            if (!HasState(current) || !found.Add(current)) continue;
            IEnumerable<Instance> parts = IsLoader(current)
                ? current.Origin!.Operands.SelectMany(Instance.Dereference)
                : current.Fields.Values.Append(current.Contents).SelectMany(static slot => slot.Values);
            foreach (Instance part in parts) pending.Push(part);
        }

        return found;
    }

    private bool IsIndependent(Operation call)
    {
        List<Instance> loaders = call.ListObjects(1);
        bool areKnown = loaders.Count > 0 && loaders.TrueForAll(static one => IsLoader(one) && one.Origin!.ListObjects(0) is not []);
        if (!areKnown || program.Loops.FindAll(loop => loop.Call == call) is not [var pass]) return false;
        // Loading a batch that the program never asks for would advance a dataset that counts its reads.
        if (MayEndEarly(pass)) return false;
        HashSet<Instance> state = ListState([.. loaders, .. statics.SelectMany(static slot => slot.Values)]);
        // A checkpoint would save a generator that has already drawn for the next batch.
        bool isAdvanced = state.Any(part => part.Is<Random>() || part.Is<Generator>() || program.Setup.IsRestored(part.Contents));
        if (isAdvanced || state.Any(static part => part.Origin is null)) return false;
        return !program.Graph.Operations.Exists(operation => pass.Contains(operation) && MayInterfere(operation, pass, state));
    }

    private bool MayEndEarly(SourceLoop pass) => pass.HasExit || program.Graph.Operations.Exists(use =>
        use.Called?.Name is nameof(Enumerable.Take) or nameof(Enumerable.TakeWhile) or nameof(Enumerable.Zip)
        && use.Operands.SelectMany(Instance.Dereference).Any(source => source.LoopCall == pass.Call));

    private bool MayInterfere(Operation operation, SourceLoop pass, HashSet<Instance> state)
    {
        if (operation.Writes.Exists(static write => IsStatic(write.Slot)) || ChangesOuterTensor(operation, pass)) return true;
        if (ChangesSurroundings(operation)) return true;
        if (ReadsSize(operation)) return false;
        // Another loader may have the same dataset.
        IEnumerable<Instance> used = operation.Operands.SelectMany(Instance.Dereference);
        return used.Any(one => IsLoader(one) ? state.Overlaps(ListState([one])) : state.Contains(one));
    }

    // The dataset may hold a view of that tensor, and the review does not know whose view a tensor is.
    private bool ChangesOuterTensor(Operation call, SourceLoop pass)
    {
        bool isInPlace = call.Called is { Name: var name, DeclaringType: var type } && type == typeof(Tensor)
            && (name.EndsWith('_') || name == Operation.TensorSetter);
        if (!isInPlace) return false;
        List<Instance> targets = call.ListObjects(0);
        return targets.Count == 0 || targets.Exists(target => !pass.Contains(target.Origin) && !program.Setup.IsTrained(target));
    }
}
