namespace Skein.Training.CustomLoops.Review;

/// <summary>How a <see cref="Write"/> treats the earlier value of its slot.</summary>
internal enum WriteKind
{
    Replace,

    /// <summary>It sets one element, so it is unknown whether a later read sees an earlier write.</summary>
    Element,

    /// <summary>It changes the earlier value, like <c>add_</c> or <c>List.Add</c>.</summary>
    Update,
}

/// <summary>An operation's store to a slot, with the operations whose results it stores.</summary>
internal sealed record Write(Operation Operation, Slot Slot, Operation[] Sources, WriteKind Kind);

/// <summary>A place that holds a value: a local variable, an argument, a field of one object, or the contents of one object.</summary>
/// <param name="type">The declared type; for contents, the object's type.</param>
/// <param name="origin">The operation from which on the place exists; null if that is before the code that was read.</param>
internal sealed class Slot(Type type, Operation? origin)
{
    public Type Type => type;

    public Operation? Origin => origin;

    /// <summary>The name in the source code of a field or an argument; null for any other slot, and for the compiler's fields.</summary>
    public string? Name { get; init; }

    /// <summary>The frame of a local variable or an argument.</summary>
    public Frame? Frame { get; init; }

    public int? LocalIndex { get; init; }

    /// <summary>The object of a field or of contents.</summary>
    public Instance? Owner { get; init; }

    public bool IsContents => Owner?.Contents == this;

    /// <summary>The objects that it may refer to, at any time.</summary>
    public HashSet<Instance> Values { get; } = [];

    public List<Write> Writes { get; } = [];

    public List<Operation> Readers { get; } = [];

    /// <summary>The value of a <c>ref</c> to this slot.</summary>
    public Instance Address => field ??= new Instance(type, origin) { Target = this };

    /// <summary>Returns the name that the source code gives a field; null if the compiler has added the field for itself.</summary>
    public static string? FindSourceName(string field)
    {
        // Hoisted variables are called <best>5__2, and the fields of properties <Best>k__BackingField.
        if (field.StartsWith("CS$", StringComparison.Ordinal) || field.StartsWith("<>", StringComparison.Ordinal)) return null;
        return field.StartsWith('<') ? field[1..field.IndexOf('>')] : field;
    }
}
