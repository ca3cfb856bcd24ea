namespace Skein.Core.Notices;

/// <summary>Makes the words of a message agree with a number.</summary>
internal static class Plural
{
    /// <summary>Returns a number with a regular noun: "1 row", "1,200 rows", "2 classes".</summary>
    public static string Count(long count, string noun) => Count(count, noun, Inflect(count, noun));

    /// <summary>Returns a number with one of two phrases: "1 row has", "2 rows have".</summary>
    public static string Count(long count, string one, string several) =>
        string.Create(CultureInfo.InvariantCulture, $"{count:N0} {Choose(count, one, several)}");

    /// <summary>Returns the form of a regular noun for a number, without the number.</summary>
    public static string Inflect(long count, string noun) => Choose(count, noun, noun + (noun[^1] is 's' or 'x' ? "es" : "s"));

    public static string Choose(long count, string one, string several) => count == 1 ? one : several;
}
