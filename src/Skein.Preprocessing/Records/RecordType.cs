using System.Diagnostics.CodeAnalysis;
using Skein.Core.Notices;
using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Records;

/// <summary>
/// The columns of a record, class or struct: its public properties and fields. <c>[Column]</c> renames one and <c>[NotMapped]</c> hides
/// one, as in Entity Framework. Training and serving both read records through it. Thread-safe.
/// </summary>
internal sealed class RecordType<[DynamicallyAccessedMembers(RecordMember.Kinds)] T>
{
    private static RecordType<T>? shared;

    private readonly NameLookup names;

    /// <summary>Describes <typeparamref name="T"/>, or a type that derives from it and is known only at run time.</summary>
    /// <exception cref="InvalidDataException">Two members have the same column.</exception>
    public RecordType([DynamicallyAccessedMembers(RecordMember.Kinds)] Type type)
    {
        Name = RecordMember.Describe(type);
        Members = Array.ConvertAll(RecordMember.Of(type), RecordMember<T>.Of);
        NameLookup.CheckUnique(Members.Select(static member => member.Name), Name);
        names = new(Members.Select(static member => member.Name));
    }

    /// <summary>The description of <typeparamref name="T"/> itself.</summary>
    /// <exception cref="InvalidDataException">Two members have the same column.</exception>
    public static RecordType<T> Shared => shared ??= new(typeof(T));

    /// <summary>The type's name in messages.</summary>
    public string Name { get; }

    /// <summary>All members, including those of unsupported types, in the order of declaration.</summary>
    public IReadOnlyList<RecordMember<T>> Members { get; }

    /// <summary>Returns a column's member, or null. Letter case, spaces, hyphens and underscores need not match.</summary>
    public RecordMember<T>? Find(string column) => names.IndexOf(column) is >= 0 and var at ? Members[at] : null;

    /// <summary>Returns the member of each column.</summary>
    /// <exception cref="InvalidDataException">Some columns have no member of a supported type; the message names them.</exception>
    public RecordMember<T>[] Bind(IEnumerable<string> columns)
    {
        string[] wanted = [.. columns], absent = [.. wanted.Where(column => Find(column) is null)];
        if (absent.Length > 0)
        {
            throw new InvalidDataException(
                $"{Name} has no member for the {Plural.Inflect(absent.Length, "column")} {NameLookup.List(absent)}, only "
                + $"{NameLookup.List([.. Members.Select(static member => member.Name)])}: add a public property for each, or name the "
                + "column of one with [Column]");
        }

        RecordMember<T>[] members = Array.ConvertAll(wanted, column => Find(column)!);
        string[] unsupported = [.. members.Where(static member => member.Kind == ValueKind.Unsupported)
            .Select(static member => $"'{member.Name}' ({RecordMember.Describe(member.Type)})")];
        return unsupported.Length == 0
            ? members
            : throw new InvalidDataException(
                $"{string.Join(", ", unsupported)} of {Name} cannot be a column: use {RecordValues.Supported}");
    }
}
