using System.Collections;
using System.Reflection;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Describes the calls whose code a <see cref="ProgramGraph"/> does not contain. A result depends on all operands, and only the methods
/// that are listed here change an object.
/// </summary>
internal static class LibraryCalls
{
    public static bool IsTuple(Type type) => type.IsAssignableTo(typeof(ITuple));

    /// <inheritdoc cref="Instance.IsContainer"/>
    public static bool IsContainer(Type type)
    {
        if (type == typeof(string) || type.IsAssignableTo(typeof(nn.Module))) return false;
        return type.IsAssignableTo(typeof(IEnumerable)) || type.IsAssignableTo(typeof(IEnumerator)) || type.IsByRefLike
            || Nullable.GetUnderlyingType(type) is not null || (IsOfDotNet(type) && type.Name.Contains("Task", StringComparison.Ordinal));
    }

    /// <param name="graph">The graph.</param>
    /// <param name="call">The call.</param>
    /// <param name="callbackResults">The <c>ret</c> operations of the delegates that the call receives.</param>
    public static void Interpret(ProgramGraph graph, Operation call, List<Operation> callbackResults)
    {
        MethodBase called = call.Called!;
        if (called.IsConstructor && IsTuple(called.DeclaringType!))
        {
            CreateTuple(graph, call);
            return;
        }

        WriteKind? change = FindChange(call);
        call.Inputs.AddRange(callbackResults);
        if (call.CallsLoop(nameof(DistributedLoop.Batch))) call.Reads.AddRange(ListTupleItems(Instance.Dereference(callbackResults)));
        for (int i = 0; i < call.Operands.Length; i++) InterpretOperand(graph, call, i, i == 0 ? change : null);
        Type result = called is MethodInfo method ? method.ReturnType : called.DeclaringType!;
        if (!ProgramGraph.HoldsObjects(result)) return;
        if (!called.IsConstructor || call.Verb == "newobj") graph.Add(call.Values, FindResults(graph, call, result, callbackResults));
    }

    private static bool IsOfDotNet(Type type) => type.Namespace?.StartsWith(nameof(System), StringComparison.Ordinal) == true;

    private static void CreateTuple(ProgramGraph graph, Operation call)
    {
        Instance tuple = call.Created ??= new Instance(call.Called!.DeclaringType!, call);
        graph.Add(call.Values, [tuple]);
        ParameterInfo[] items = call.Called!.GetParameters();
        int first = call.Operands.Length - items.Length;
        for (int i = 0; i < items.Length; i++)
        {
            graph.Store(call, tuple.GetField($"Item{i + 1}", items[i].ParameterType), call.Operands[first + i]);
        }

        foreach (Slot slot in first == 0 ? [] : ProgramGraph.ListTargets(call.Operands[0])) graph.Store(call, slot, [call]);
    }

    // Returns how the call changes its first operand; null if it does not.
    private static WriteKind? FindChange(Operation call)
    {
        string name = call.Called!.Name;
        Type type = call.Called.DeclaringType!;
        if (call.Called.IsConstructor) return call.Verb != "newobj" && type.IsValueType ? WriteKind.Replace : null;
        if (type == typeof(Random)) return call.Called.IsStatic ? null : WriteKind.Update;
        if (call.IsSchedulerStep) return WriteKind.Update;
        // Only an array of several dimensions has methods for its elements.
        if (type.IsArray) return name == "Set" ? WriteKind.Element : null;
        if (call.CallsTorch)
        {
            return name switch
            {
                "zero_" or "fill_" or "copy_" or "normal_" or "uniform_" or "random_" or "bernoulli_" => WriteKind.Replace,
                "load" or "load_state_dict" or "manual_seed" or "set_state" when !call.Called.IsStatic => WriteKind.Replace,
                Operation.TensorSetter or "index_put_" or "index_copy_" or "scatter_" => WriteKind.Element,
                "requires_grad_" or "detach_" or "clip_grad_norm_" or "clip_grad_value_" => null,
                _ when name.EndsWith('_') => type == typeof(nn.init) ? WriteKind.Replace : WriteKind.Update,
                _ => null,
            };
        }

        if (!IsOfDotNet(type)) return null;
        return name switch
        {
            "Clear" or "Fill" or "SetResult" => WriteKind.Replace,
            "set_Item" => WriteKind.Element,
            "Add" or "AddRange" or "Enqueue" or "Push" or "AppendFormatted" when IsContainer(type) => WriteKind.Update,
            _ => null,
        };
    }

    private static void InterpretOperand(ProgramGraph graph, Operation call, int index, WriteKind? change)
    {
        Operation[] operand = call.Operands[index];
        ParameterInfo[] parameters = call.Called!.GetParameters();
        bool isOut = parameters.ElementAtOrDefault(index - (call.Operands.Length - parameters.Length))?.IsOut == true;
        bool isRead = !isOut && change is null or WriteKind.Update;
        call.Inputs.AddRange(operand);
        foreach (Slot slot in ProgramGraph.ListTargets(operand))
        {
            if (isRead) call.Reads.Add(slot);
            if (isOut || change is not null) call.Writes.Add(new Write(call, slot, [call], change ?? WriteKind.Replace));
            if (!ProgramGraph.HoldsObjects(slot.Type)) continue;
            if (isOut) graph.Add(slot.Values, call.ListObjects(0).SelectMany(static source => source.Elements));
            else if (change is not null && call.Operands.Length > 1) graph.Add(slot.Values, call.ListObjects(call.Operands.Length - 1));
        }

        if (isOut || (change is not null && call.Called.DeclaringType!.IsValueType)) return;
        foreach (Instance target in Instance.Dereference(operand))
        {
            // Any function of torch that gets a generator draws from it.
            WriteKind? kind = change ?? (index > 0 && target.Is<Generator>() && call.CallsTorch ? WriteKind.Update : null);
            if (kind is not null) call.Writes.Add(new Write(call, target.Contents, [call], kind.Value));
            if (isRead) call.Reads.AddRange(target.Elements.Append(target).Distinct().Select(static part => part.Contents));
            if (call.Called.Name.StartsWith("Serialize", StringComparison.Ordinal)) call.Reads.AddRange(ListReachableSlots(target));
            if (call.CallsTorch || call.CallsLoop(nameof(DistributedLoop.Batches))) call.Reads.AddRange(ListTupleItems(target.Elements));

            bool addsParts = target.IsContainer
                ? change is not null
                : index == 0 && target.Is<nn.Module>() && call.Called.Name is "append" or "Add" or "add_module" or "register_module";
            if (addsParts) graph.Add(target.Contents.Values, call.Operands.Skip(1).SelectMany(Instance.Dereference));
        }
    }

    private static IEnumerable<Slot> ListTupleItems(IEnumerable<Instance> values) =>
        values.Where(static value => IsTuple(value.Type)).SelectMany(static tuple => tuple.Fields.Values);

    private static IEnumerable<Slot> ListReachableSlots(Instance root) =>
        Instance.ListReachable([root]).SelectMany(static part => part.Fields.Values.Append(part.Contents));

    private static IEnumerable<Instance> FindResults(ProgramGraph graph, Operation call, Type type, List<Operation> callbackResults)
    {
        MethodBase called = call.Called!;
        List<Instance> receivers = call.Operands.Length > 0 && !called.IsConstructor ? call.ListObjects(0) : [];
        if (type.IsByRef) return receivers.Select(static receiver => receiver.Contents.Address);
        if (called.Name == "AsSpan" || ReturnsPartOfReceiver(call, type)) return receivers;
        // A view may or may not share its tensor's memory, so it gets no object, and nothing is concluded from a change to it.
        if (called.DeclaringType == typeof(Tensor) && IsView(called.Name)) return [];

        bool isOfDotNet = IsOfDotNet(called.DeclaringType!);
        bool isMapped = called.Name is "Select" or "SelectMany" or "ToDictionary" or "ConvertAll" or "Run" or "Aggregate";
        IEnumerable<Instance> arguments = call.Operands.SelectMany(Instance.Dereference).Where(static one => one.Function is null);
        IEnumerable<Instance> items = isMapped ? Instance.Dereference(callbackResults) : arguments.SelectMany(static one => one.Elements);
        if (isOfDotNet && !called.IsConstructor && (!IsContainer(type) || called.Name == "get_Item")) return items;

        Instance created = call.Created ??= new Instance(type, call) { IsContainer = IsContainer(type) };
        if (called.DeclaringType == typeof(DistributedLoop))
        {
            if (SourceLoop.FindKind(call) is not null) created.LoopCall = call;
        }
        else if (isOfDotNet && called.Name == nameof(Enumerable.Zip))
        {
            AddZippedTuple(graph, call, created);
        }
        else if (isOfDotNet || !(created.Is<Tensor>() || created.IsContainer || IsTuple(type)))
        {
            graph.Add(created.Contents.Values, items);
        }

        // A lazy sequence advances its source, but a list has already consumed it.
        if (isOfDotNet && type.IsInterface) created.LoopCall ??= receivers.Find(static source => source.LoopCall is not null)?.LoopCall;
        return [created];
    }

    private static void AddZippedTuple(ProgramGraph graph, Operation call, Instance sequence)
    {
        Type type = sequence.Type.GetGenericArguments()[0];
        if (!IsTuple(type) || call.Callees.Count > 0) return;
        if (sequence.Contents.Values.Count == 0) graph.Add(sequence.Contents.Values, [new Instance(type, call)]);
        for (int i = 0; i < call.Operands.Length; i++)
        {
            Slot item = sequence.Contents.Values.First().GetField($"Item{i + 1}", typeof(object));
            graph.Add(item.Values, call.ListObjects(i).SelectMany(static source => source.Elements));
        }
    }

    private static bool ReturnsPartOfReceiver(Operation call, Type result)
    {
        MethodBase called = call.Called!;
        if (called.IsConstructor || call.Operands.Length == 0 || called.Name is "call" or "forward" or "Invoke") return false;
        Type receiver = called.IsStatic ? called.GetParameters()[0].ParameterType : called.DeclaringType!;
        if (receiver.IsAssignableTo(typeof(Tensor)))
        {
            return called.Name.EndsWith('_') || called.Name is "detach" or "alias" or "MoveToOuterDisposeScope" or "DetachFromDisposeScope";
        }

        // An extension method such as to(device) returns its module, but nn.Sequential(module) creates one.
        if (called.IsStatic) return receiver.IsAssignableTo(typeof(nn.Module)) && called.IsDefined(typeof(ExtensionAttribute));
        bool hasParts = receiver.IsAssignableTo(typeof(nn.Module)) || receiver.IsAssignableTo(typeof(optim.Optimizer));
        return hasParts && !result.IsAssignableTo(typeof(LRScheduler));
    }

    private static bool IsView(string name) =>
        name is Operation.TensorGetter or "index" or "view" or "view_as" or "reshape" or "flatten" or "narrow" or "select" or "slice" or "t"
            or "get_T" or "transpose" or "permute" or "squeeze" or "unsqueeze" or "diagonal" or "split" or "chunk" or "unbind"
            or "get_grad";
}
