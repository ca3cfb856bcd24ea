using System.Reflection;
using System.Runtime.CompilerServices;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// A method of the program with everything that it calls in the program, as one graph of <see cref="Operation"/>s. Each operation knows
/// the <see cref="Slot"/>s that it reads and writes, and the objects that it works on.
/// </summary>
/// <remarks>
/// Objects are found by a points-to analysis, which interprets all operations until no slot gets another object. It ignores the order of
/// the operations. <see cref="FollowedCalls"/> and <see cref="LibraryCalls"/> interpret the calls.
/// </remarks>
internal sealed class ProgramGraph
{
    private readonly int maxInstructions;
    private readonly List<Frame> roots = [];
    private readonly Dictionary<FieldInfo, Slot> statics = [];
    private int instructions;
    private bool hasChanged;

    private ProgramGraph(int maxInstructions) => this.maxInstructions = maxInstructions;

    public List<Operation> Operations { get; } = [];

    /// <summary>All slots that are read or written.</summary>
    public HashSet<Slot> Slots { get; } = [];

    /// <exception cref="NotSupportedException">The program is too large, or calls a function pointer.</exception>
    public static ProgramGraph Read(MethodBase root, int maxInstructions)
    {
        var graph = new ProgramGraph(maxInstructions);
        graph.roots.Add(graph.CreateFrame(root, caller: null));
        do
        {
            graph.hasChanged = false;
            graph.Operations.Clear();
            for (int i = 0; i < graph.roots.Count; i++) graph.Interpret(graph.roots[i]);
            if (!graph.hasChanged) graph.AddOutsideObjects();
        }
        while (graph.hasChanged);
        graph.Link();
        return graph;
    }

    /// <summary>Returns whether a value of a type can refer to an object whose state matters.</summary>
    public static bool HoldsObjects(Type type) => !type.IsPrimitive && !type.IsEnum && type != typeof(string) && type != typeof(void);

    public Frame CreateFrame(MethodBase method, Operation? caller)
    {
        var frame = new Frame(method, caller);
        instructions += frame.Operations.Length;
        hasChanged = true;
        return instructions <= maxInstructions ? frame : throw new NotSupportedException("the program is too large to review");
    }

    public void Add(HashSet<Instance> values, IEnumerable<Instance> added)
    {
        foreach (Instance value in added.ToArray()) hasChanged |= values.Add(value);
    }

    public void Store(Operation operation, Slot slot, Operation[] sources, WriteKind kind = WriteKind.Replace)
    {
        operation.Writes.Add(new Write(operation, slot, sources, kind));
        foreach (Operation source in sources) Add(slot.Values, source.Values);
    }

    /// <summary>Returns the slots whose address an operand may be.</summary>
    public static IEnumerable<Slot> ListTargets(Operation[] operand) =>
        [.. operand.SelectMany(static producer => producer.Values).Select(static value => value.Target).OfType<Slot>()];

    public void Interpret(Frame frame)
    {
        Operations.Add(frame.Entry);
        foreach (Operation? operation in frame.Operations)
        {
            if (operation is null) continue;
            operation.Inputs.Clear();
            operation.Reads.Clear();
            operation.Writes.Clear();
            if (operation.Called is not null) FollowedCalls.Interpret(this, operation);
            else if (operation.Instruction.Member is FieldInfo field && operation.Verb != "ldtoken") InterpretField(operation, field);
            else Interpret(operation);
            Operations.Add(operation);
        }
    }

    private void Interpret(Operation operation)
    {
        Operation[][] operands = operation.Operands;
        switch (operation.Verb)
        {
            case "ldloc" or "ldarg":
                Load(operation, FindVariable(operation));
                return;
            case "ldloca" or "ldarga":
                Add(operation.Values, [FindVariable(operation).Address]);
                return;
            case "stloc" or "starg":
                Store(operation, FindVariable(operation), operands[0]);
                return;
            case "stind" or "stobj":
                foreach (Slot slot in ListTargets(operands[0]))
                {
                    Store(operation, slot, operands[1], slot.IsContents ? WriteKind.Element : WriteKind.Replace);
                }

                return;
            case "stelem":
                foreach (Instance array in operation.ListObjects(0)) Store(operation, array.Contents, operands[2], WriteKind.Element);
                return;
            case "initobj":
                Add(operation.Values, [operation.Created ??= new Instance((Type)operation.Instruction.Member!, operation)]);
                foreach (Slot slot in ListTargets(operands[0])) Store(operation, slot, [operation]);
                return;
            case "ldind" or "ldobj":
                foreach (Slot slot in ListTargets(operands[0])) Load(operation, slot);
                break;
            case "ldelem":
                foreach (Instance array in operation.ListObjects(0))
                {
                    operation.Reads.Add(array.Contents);
                    Add(operation.Values, array.Elements);
                }

                break;
            case "ldelema":
                Add(operation.Values, operation.ListObjects(0).Select(static array => array.Contents.Address));
                break;
            case "newarr":
                operation.Created ??= new Instance(((Type)operation.Instruction.Member!).MakeArrayType(), operation) { IsContainer = true };
                Add(operation.Values, [operation.Created]);
                break;
            case "ret" when operation.Frame.Flow.Method.IsDefined(typeof(IteratorStateMachineAttribute)):
                FollowedCalls.InterpretIterator(this, operation);
                return;
            case "ret" or "castclass" or "isinst" or "box" or "unbox" when operands.Length > 0:
                foreach (Operation producer in operands[0]) Add(operation.Values, producer.Values);
                break;
        }

        foreach (Operation[] operand in operands) operation.Inputs.AddRange(operand);
    }

    private void InterpretField(Operation operation, FieldInfo field)
    {
        bool isStore = operation.Verb is "stfld" or "stsfld";
        if (!field.IsStatic && !isStore)
        {
            operation.Inputs.AddRange(operation.Operands[0]);
            operation.Reads.AddRange(ListTargets(operation.Operands[0]));
        }

        foreach (Slot slot in field.IsStatic ? [FindStatic(field)] : ListFields(operation, field))
        {
            if (isStore) Store(operation, slot, operation.Operands[^1]);
            else if (operation.Verb is "ldflda" or "ldsflda") Add(operation.Values, [slot.Address]);
            else Load(operation, slot);
        }
    }

    private List<Slot> ListFields(Operation operation, FieldInfo field)
    {
        Type type = field.DeclaringType!;
        // No instruction creates the structs in which the compiler keeps captured variables.
        if (type.IsValueType && type.Name.StartsWith('<'))
        {
            foreach (Slot slot in ListTargets(operation.Operands[0]).Where(static slot => slot.Values.Count == 0))
            {
                Add(slot.Values, [new Instance(type, slot.Origin)]);
            }
        }

        List<Slot> slots = [];
        foreach (Instance owner in operation.ListObjects(0))
        {
            // A virtual call passes all its receivers to each override.
            bool isOfOtherClass = owner.Origin?.Verb == "newobj" && !type.IsGenericType && !owner.Type.IsAssignableTo(type);
            if (isOfOtherClass) continue;
            // The object may stand for its parts, as a module does for the tuples of named_parameters.
            bool isPart = LibraryCalls.IsTuple(type) && !LibraryCalls.IsTuple(owner.Type);
            if (!isPart) slots.Add(owner.GetField(field.Name, field.FieldType));
            else if (operation.Verb == "ldfld" && HoldsObjects(field.FieldType)) Add(operation.Values, [owner]);
        }

        return slots;
    }

    private static Slot FindVariable(Operation operation) => operation.Instruction.Local is { } local
        ? operation.Frame.Locals[local]
        : operation.Frame.Arguments[operation.Instruction.Argument!.Value];

    private Slot FindStatic(FieldInfo field)
    {
        if (statics.TryGetValue(field, out Slot? slot)) return slot;
        bool isInitialized = statics.Keys.Any(known => known.DeclaringType == field.DeclaringType);
        if (!isInitialized && field.DeclaringType?.TypeInitializer is { } initializer && FollowedCalls.IsFollowed(initializer))
        {
            roots.Add(CreateFrame(initializer, caller: null));
        }

        return statics[field] = new Slot(field.FieldType, origin: null) { Name = Slot.FindSourceName(field.Name) };
    }

    private void Load(Operation operation, Slot slot)
    {
        operation.Reads.Add(slot);
        Add(operation.Values, slot.Values);
    }

    // Gives an object to each slot that code outside the graph must have filled.
    private void AddOutsideObjects()
    {
        foreach (Slot slot in Operations.SelectMany(static operation => operation.Reads))
        {
            bool isOutside = slot.Origin is null ? slot.Name is not null || slot.Owner is not null : roots[0].Arguments.Contains(slot);
            if (!isOutside || slot.IsContents || slot.Values.Count > 0 || !HoldsObjects(slot.Type)) continue;
            // A linked list would get objects without end.
            if (Slots.Count(known => known.Type == slot.Type && known.Name == slot.Name) > 1) continue;
            Slots.Add(slot);
            Add(slot.Values, [new Instance(slot.Type, origin: null) { IsContainer = LibraryCalls.IsContainer(slot.Type) }]);
        }
    }

    private void Link()
    {
        foreach (Operation operation in Operations)
        {
            Frame frame = operation.Frame;
            int[] successors = operation == frame.Entry ? [0] : frame.Flow.Successors[operation.Index]!;
            foreach (int next in successors) operation.Next.AddRange(frame.ListFirst(next));
            if (frame.Caller is not null && frame.Returns.Contains(operation)) operation.Next.Add(frame.Caller);
            foreach (Operation input in operation.Inputs) input.Users.Add(operation);
            foreach (Slot slot in operation.Reads)
            {
                slot.Readers.Add(operation);
                Slots.Add(slot);
            }

            foreach (Write write in operation.Writes)
            {
                write.Slot.Writes.Add(write);
                Slots.Add(write.Slot);
                foreach (Operation source in write.Sources) source.Users.Add(operation);
            }
        }
    }
}
