using System.Reflection;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Stands for all objects that one operation creates. A struct counts as an object too, which its copies share. So does the address of a
/// slot.
/// </summary>
internal sealed class Instance
{
    // An iterator stores its arguments under this prefix, and copies them when it is enumerated.
    private const string IteratorArgumentPrefix = "<>3__";

    public Instance(Type type, Operation? origin)
    {
        Type = type;
        Origin = origin;
        Contents = new Slot(type, origin) { Owner = this };
    }

    public Type Type { get; }

    /// <summary>The operation that creates it; null if it comes from outside the code that was read.</summary>
    public Operation? Origin { get; }

    /// <summary>
    /// The state that a library keeps in it, such as a tensor's numbers. Its values are a collection's elements, a module's children, an
    /// optimizer's modules or a delegate's target.
    /// </summary>
    public Slot Contents { get; }

    public Dictionary<string, Slot> Fields { get; } = [];

    /// <summary>Whether it is a collection, a sequence, an enumerator, a task or a nullable struct.</summary>
    public bool IsContainer { get; init; }

    /// <summary>The slot whose address it is; or null.</summary>
    public Slot? Target { get; init; }

    /// <summary>The method of a delegate; or null.</summary>
    public MethodBase? Function { get; init; }

    /// <summary>The call of <c>Epochs</c>, <c>Steps</c> or <c>Batches</c> that advances with this sequence; or null.</summary>
    public Operation? LoopCall { get; set; }

    /// <summary>Whether it certainly differs from all other instances. Code that was not read may return an existing object.</summary>
    public bool IsNew => Origin is not null && (Origin.Called is not MethodInfo method || IsFactory(method));

    /// <summary>Its elements. Any other object stands for its own parts, as a module does for its parameters.</summary>
    public IEnumerable<Instance> Elements => IsContainer ? Contents.Values : [this];

    /// <summary>Returns the objects that operations' results may refer to. An address stands for the objects at that address.</summary>
    public static List<Instance> Dereference(IEnumerable<Operation> producers)
    {
        List<Instance> objects = [];
        foreach (Operation producer in producers)
        {
            foreach (Instance value in producer.Values)
            {
                if (value.Target is { } slot) objects.AddRange(slot.Values);
                else objects.Add(value);
            }
        }

        return objects;
    }

    /// <summary>Returns some objects, and all that they refer to, directly or not, except through objects that do not qualify.</summary>
    public static HashSet<Instance> ListReachable(IEnumerable<Instance> roots, Func<Instance, bool>? qualifies = null)
    {
        HashSet<Instance> found = [.. roots];
        var pending = new Stack<Instance>(found);
        while (pending.TryPop(out Instance? current))
        {
            if (current.Function is not null) continue;
            foreach (Instance part in current.Fields.Values.Append(current.Contents).SelectMany(static slot => slot.Values))
            {
                if (qualifies?.Invoke(part) != false && found.Add(part)) pending.Push(part);
            }
        }

        return found;
    }

    public bool Is<T>() => typeof(T).IsAssignableFrom(Type);

    public Slot GetField(string name, Type type)
    {
        if (name.StartsWith(IteratorArgumentPrefix, StringComparison.Ordinal)) name = name[IteratorArgumentPrefix.Length..];
        if (!Fields.TryGetValue(name, out Slot? slot))
        {
            Fields[name] = slot = new Slot(type, Origin) { Owner = this, Name = Slot.FindSourceName(name) };
        }

        return slot;
    }

    private static bool IsFactory(MethodInfo method) =>
        method.Name != nameof(Action.Invoke) && method.DeclaringType!.Namespace?.Split('.') is ["System" or "TorchSharp", ..];
}
