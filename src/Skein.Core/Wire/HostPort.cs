namespace Skein.Core.Wire;

/// <summary>Parses HOST:PORT addresses, whose host is a name, an IPv4 address, or an IPv6 address in brackets.</summary>
internal static class HostPort
{
    /// <summary>Parses a <c>HOST:PORT</c> string into its host and port; returns null if it is invalid.</summary>
    /// <returns>The host without brackets, and the port from 1 to 65535; null if the text is not a valid address.</returns>
    public static (string Host, int Port)? Read(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        int colon = text.LastIndexOf(':');
        return colon > 0 && int.TryParse(text.AsSpan(colon + 1), NumberStyles.None, CultureInfo.InvariantCulture, out int port)
            && port is > 0 and <= ushort.MaxValue
            ? (text[..colon].Trim('[', ']'), port)
            : null;
    }
}
