using System.Text;

namespace Skein.Workloads.Language.Constraints;

/// <summary>
/// A set of UTF-8 texts. Reading a byte gives the set of their remainders (Brzozowski 1964, "Derivatives of regular expressions"). Each
/// builder takes the grammar of the text that follows its part. Immutable.
/// </summary>
/// <param name="read">Returns the remainders after a byte; null if no text starts with it.</param>
/// <param name="mayEnd">Whether the set has the empty text.</param>
/// <param name="dropVoluntary">Implements <see cref="DropVoluntary"/>; null if nothing is voluntary.</param>
internal sealed class Grammar(Func<byte, Grammar?> read, bool mayEnd = false, Func<Grammar>? dropVoluntary = null)
{
    /// <summary>The empty text alone.</summary>
    public static Grammar End { get; } = new(static _ => null, mayEnd: true);

    /// <summary>Every text.</summary>
    public static Grammar Anything { get; } = new(static _ => Anything, mayEnd: true);

    public bool MayEnd => mayEnd;

    public static Grammar Literal(string text, Grammar next) =>
        Enumerable.Reverse(Encoding.UTF8.GetBytes(text)).Aggregate(next, static (rest, expected) => Between(expected, expected, rest));

    /// <summary>One byte of a range.</summary>
    public static Grammar Between(int first, int last, Grammar next) => new(value => value >= first && value <= last ? next : null);

    /// <summary>One of some ASCII characters.</summary>
    public static Grammar OneOf(string characters, Grammar next) => new(value => characters.Contains((char)value) ? next : null);

    /// <summary>From <paramref name="min"/> to <paramref name="max"/> of some ASCII characters.</summary>
    public static Grammar Repeat(string characters, int min, int max, Grammar next)
    {
        Grammar rest = next;
        for (int count = max; count > 0; count--) rest = Either(OneOf(characters, rest), count > min ? next : null);
        return rest;
    }

    /// <summary>The texts of all choices that are not null.</summary>
    public static Grammar Either(params IEnumerable<Grammar?> choices)
    {
        Grammar[] all = [.. choices.OfType<Grammar>().Distinct()];
        return all is [var only] ? only : new(ReadAll, all.Any(static choice => choice.MayEnd), DropFromAll);

        Grammar DropFromAll() => Either(all.Select(static choice => choice.DropVoluntary()));

        Grammar? ReadAll(byte value)
        {
            Grammar? first = null;
            List<Grammar>? several = null;
            foreach (Grammar choice in all)
            {
                if (choice.Read(value) is not { } rest) continue;
                if (first is null) first = rest;
                else (several ??= [first]).Add(rest);
            }

            return several is null ? first : Either(several);
        }
    }

    /// <summary>A choice that a model may make itself, but that never replaces a refused token.</summary>
    public static Grammar Voluntary(Grammar choice) => new(value => choice.Read(value), choice.MayEnd, static () => Either());

    /// <summary>A grammar without the empty text that is built on first use, so that it can be recursive.</summary>
    public static Grammar Defer(Func<Grammar> create)
    {
        var built = new Lazy<Grammar>(create);
        return new(value => built.Value.Read(value));
    }

    /// <summary>Any text up to the first occurrence of a tag, and that tag.</summary>
    public static Grammar Through(string tag, Grammar next)
    {
        byte[] bytes = Encoding.UTF8.GetBytes(tag);
        Grammar[] states = [.. new Grammar[bytes.Length], next];
        foreach (int matched in Enumerable.Range(0, bytes.Length)) states[matched] = new(value => states[Extend(matched, value)]);
        return states[0];

        int Extend(int matched, byte value)
        {
            if (value == bytes[matched]) return matched + 1;
            return value == bytes[0] ? 1 : 0;
        }
    }

    /// <summary>Returns the texts that do not start with a <see cref="Voluntary"/> choice.</summary>
    public Grammar DropVoluntary() => dropVoluntary?.Invoke() ?? this;

    /// <summary>Returns the remainders of the texts that start with some bytes; null if none does.</summary>
    public Grammar? Read(ReadOnlySpan<byte> bytes)
    {
        Grammar? rest = this;
        for (int at = 0; at < bytes.Length && rest is not null; at++) rest = rest.Read(bytes[at]);
        return rest;
    }

    private Grammar? Read(byte value) => read(value);
}
