using System.Reflection;
using TorchSharp.Modules;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training.CustomLoops.Review;

/// <summary>One instruction of a <see cref="Frame"/>, or the frame's entry, which stores the arguments.</summary>
internal sealed class Operation(Frame frame, int index)
{
    public const int EntryIndex = -1;

    /// <summary>The methods of a tensor's indexer, which TorchSharp does not name <c>Item</c>.</summary>
    public const string TensorGetter = "get_TensorItems", TensorSetter = "set_TensorItems";

    public Frame Frame => frame;

    public int Index => index;

    public Instruction Instruction { get; } = index == EntryIndex ? default : frame.Flow.Code[index];

    /// <inheritdoc cref="MethodFlow.Verbs"/>
    public string Verb { get; } = index == EntryIndex ? "" : frame.Flow.Verbs[index];

    /// <summary>The method or constructor that it calls; or null.</summary>
    public MethodBase? Called => Verb is "call" or "callvirt" or "newobj" ? (MethodBase)Instruction.Member! : null;

    /// <summary>For each operand, the operations that may have computed it.</summary>
    public Operation[][] Operands { get; set; } = [];

    /// <summary>The program's methods that it calls, or passes to a library. They run before this operation.</summary>
    public List<Frame> Callees { get; } = [];

    /// <summary>The operations on whose results this one's result depends.</summary>
    public List<Operation> Inputs { get; } = [];

    /// <summary>The operations that have this one as an input, or store its result.</summary>
    public List<Operation> Users { get; } = [];

    public List<Slot> Reads { get; } = [];

    public List<Write> Writes { get; } = [];

    /// <summary>The operations that may run next, in any frame.</summary>
    public List<Operation> Next { get; } = [];

    /// <summary>The objects that its result may refer to.</summary>
    public HashSet<Instance> Values { get; } = [];

    /// <summary>The object that it creates; or null.</summary>
    public Instance? Created { get; set; }

    /// <summary>If it enters a loop, the index of that loop's last instruction.</summary>
    public int? EndOfEnteredLoop { get; set; }

    public bool IsBranch => index != EntryIndex && frame.Flow.Successors[index]!.Length > 1;

    /// <summary>Whether it updates a model: <c>loop.Step</c> or <c>optimizer.step</c>.</summary>
    public bool IsStep => CallsLoop(nameof(DistributedLoop.Step)) || IsOptimizerStep;

    public bool IsOptimizerStep => Calls(typeof(optim.Optimizer), "step");

    public bool IsSchedulerStep => Calls(typeof(LRScheduler), "step");

    /// <summary>Whether it is the program's own backward pass.</summary>
    public bool IsBackward => Calls(typeof(Tensor), "backward") || Calls(typeof(autograd), "backward");

    /// <summary>Whether it computes gradients, or updates a model.</summary>
    public bool IsTraining => IsStep || IsBackward || CallsLoop(nameof(DistributedLoop.Backward));

    /// <summary>Whether it calls <c>loop.Mean</c>, <c>loop.Sum</c> or <c>loop.Gather</c>.</summary>
    public bool IsReduction =>
        CallsLoop(nameof(DistributedLoop.Mean)) || CallsLoop(nameof(DistributedLoop.Sum)) || CallsLoop(nameof(DistributedLoop.Gather));

    /// <summary>Whether it calls <c>loop.Save</c>, or a module's own <c>save</c>.</summary>
    public bool SavesModel => CallsLoop(nameof(DistributedLoop.Save)) || (Called?.Name is "save" or "save_py" or "save_safetensors"
        && Operands.Length > 1 && ListObjects(0).Exists(static saved => saved.Is<nn.Module>()));

    /// <summary>Whether it prints, logs, or writes values to a file.</summary>
    public bool IsOutput => IsFileOutput || CallsLoop(nameof(DistributedLoop.Log))
        || (Called?.DeclaringType is { } type && (type == typeof(Console) || type.IsAssignableTo(typeof(TextWriter))));

    /// <summary>Whether it writes text, a tensor, an image or a TensorBoard event to a file.</summary>
    public bool IsFileOutput => Operands.Length > 1 && Called is { DeclaringType: { } type, Name: var name } && type switch
    {
        _ when type == typeof(File) => name.StartsWith("Write", StringComparison.Ordinal)
            || name.StartsWith("Append", StringComparison.Ordinal),
        _ when type.IsAssignableTo(typeof(TextWriter)) => ListObjects(0).Exists(static writer => writer.Is<StreamWriter>()),
        _ when type == typeof(SummaryWriter) => name.StartsWith("add_", StringComparison.Ordinal),
        { Namespace: nameof(TorchSharp) } => name is "save_image" or "write_image" or "write_png" or "write_jpeg"
            || (name is "save" or "Save" && (type == typeof(Tensor) || Called.GetParameters()[0].ParameterType == typeof(Tensor))),
        _ => false,
    };

    public bool CallsTorch => Called?.Module.Assembly == typeof(Tensor).Assembly;

    /// <summary>Returns whether it calls a method of a type, or of a type derived from it.</summary>
    public bool Calls(Type type, string name) => Called is { } called && called.Name == name && type.IsAssignableFrom(called.DeclaringType);

    public bool CallsLoop(string name) => Calls(typeof(DistributedLoop), name);

    /// <summary>Returns the objects that an operand may refer to. An address stands for the objects at that address.</summary>
    public List<Instance> ListObjects(int operand) => Instance.Dereference(Operands[operand]);

    /// <summary>Returns the operations that may compute a call's argument; none if the method has no such parameter.</summary>
    public Operation[] FindArgument(string name)
    {
        ParameterInfo[] parameters = Called?.GetParameters() ?? [];
        int position = Array.FindIndex(parameters, parameter => parameter.Name == name);
        return position < 0 ? [] : Operands[Operands.Length - parameters.Length + position];
    }

    /// <summary>For a load of a variable with one source, returns that source. A Debug build copies each condition in this way.</summary>
    public Operation SkipCopy() => Verb == "ldloc" && Reads is [{ Writes: [{ Sources: [var source] }] }] ? source : this;

    /// <summary>Returns the operation of an enclosing frame during which this one runs; null if the frame does not enclose it.</summary>
    public Operation? FindCallIn(Frame outer)
    {
        Operation? operation = this;
        while (operation is not null && operation.Frame != outer) operation = operation.Frame.Caller;
        return operation;
    }

    /// <summary>Returns whether this branch decides whether an operation runs, in its own method or in one that it calls.</summary>
    public bool Controls(Operation operation) =>
        operation.FindCallIn(frame) is { } call && frame.Flow.Regions.Find(index).Contains(call.Index);

    /// <summary>
    /// Returns the operations that can run from <paramref name="starts"/> on, up to and including those that end a path. Every loop is
    /// taken to run at least once.
    /// </summary>
    public static HashSet<Operation> Walk(IEnumerable<Operation> starts, Func<Operation, bool>? endsPath = null)
    {
        HashSet<Operation> seen = [];
        HashSet<Operation> seenBeforeBody = [];
        var pending = new Stack<Visit>(starts.Select(static start => new Visit(start, null)));
        while (pending.TryPop(out Visit? visit))
        {
            Operation current = visit.Operation;
            if (!(visit.LoopEntry is null ? seen : seenBeforeBody).Add(current) || endsPath?.Invoke(current) == true) continue;
            Operation? entry = current.EndOfEnteredLoop is null ? visit.LoopEntry : current;
            foreach (Operation next in current.Next)
            {
                Operation? call = entry is null ? null : next.FindCallIn(entry.Frame);
                if (call?.Index > entry?.EndOfEnteredLoop) continue;
                bool isInCondition = call?.Index > entry?.Index + 1;
                pending.Push(new Visit(next, isInCondition ? entry : null));
            }
        }

        seen.UnionWith(seenBeforeBody);
        return seen;
    }

    /// <summary>Returns whether an object's origin can run before one of some operations.</summary>
    /// <param name="origin">The operation that creates the object; null if that is before the code that was read.</param>
    /// <param name="later">The operations.</param>
    public static bool CanPrecede(Operation? origin, IEnumerable<Operation> later)
    {
        Frame? root = origin?.Frame;
        while (root?.Caller is { } caller) root = caller.Frame;
        bool isFirst = root?.Flow.Method is null or ConstructorInfo { IsStatic: true };
        return isFirst ? later.Any() : Walk([origin!]).Overlaps(later);
    }

    // LoopEntry is set while the condition of a loop is evaluated for the first time.
    private sealed record Visit(Operation Operation, Operation? LoopEntry);
}
