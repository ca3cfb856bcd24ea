namespace Skein.Collectives.Primitives;

/// <summary>
/// Splits a length into near-equal parts, as collectives do across ranks. The first parts get one extra element if it does not divide
/// evenly.
/// </summary>
internal static class EvenParts
{
    /// <summary>Returns the offset at which a part starts.</summary>
    /// <param name="length">The length to cut, 0 or more.</param>
    /// <param name="parts">The number of parts, 1 or more.</param>
    /// <param name="index">The part, from 0.</param>
    public static long Start(long length, int parts, int index)
    {
        (long quotient, long remainder) = Math.DivRem(length, parts);
        return (index * quotient) + Math.Min(index, remainder);
    }

    /// <summary>Returns how many elements a part has.</summary>
    /// <inheritdoc cref="Start"/>
    public static long Length(long length, int parts, int index) =>
        (length / parts) + (index < length % parts ? 1 : 0);
}
