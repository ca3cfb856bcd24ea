namespace Skein.Collectives;

/// <summary>The consecutive TCP ports at which a job's processes may listen, such as those that a firewall admits. Immutable.</summary>
public sealed record PortRange
{
    /// <summary>Creates a range that includes both ends.</summary>
    /// <param name="first">The lowest port, 1 or more.</param>
    /// <param name="last">The highest port, from <paramref name="first"/> to 65535.</param>
    /// <exception cref="ArgumentOutOfRangeException">The range is invalid.</exception>
    public PortRange(int first, int last)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(first, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(last, first);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(last, ushort.MaxValue);
        First = first;
        Last = last;
    }

    /// <summary>The lowest port.</summary>
    public int First { get; }

    /// <summary>The highest port.</summary>
    public int Last { get; }

    internal int Count => Last - First + 1;

    /// <summary>Parses <c>FIRST-LAST</c>, for example <c>29501-29600</c>.</summary>
    /// <exception cref="FormatException">The text is malformed.</exception>
    public static PortRange Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        string[] parts = text.Split('-');
        if (parts.Length == 2 && TryParsePort(parts[0], out ushort first) && TryParsePort(parts[1], out ushort last) && first <= last)
        {
            return new PortRange(first, last);
        }

        throw new FormatException(
            $"--ports (SKEIN_PORTS) is '{text}': expected FIRST-LAST, ascending and within 1-65535, for example 29501-29600");
    }

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"{First}-{Last}");

    internal bool Contains(int port) => port >= First && port <= Last;

    /// <summary>Returns the error for a node that has more listeners than this range has ports; null if they fit.</summary>
    /// <param name="listeners">The number of listeners on the node.</param>
    /// <param name="reason">How that number comes about.</param>
    internal string? FindShortage(int listeners, string reason) => listeners <= Count
        ? null
        : $"--ports (SKEIN_PORTS) is {this}, but a node needs {listeners} ports ({reason}): widen the range";

    private static bool TryParsePort(string text, out ushort port) =>
        ushort.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out port) && port > 0;
}
