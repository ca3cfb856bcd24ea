using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Collectives.Rendezvous;
using Skein.Jobs.Strategies.Functions;

namespace Skein.Jobs.Functions;

/// <summary>Checks the token of a request against the job's secret.</summary>
internal static class FunctionSecret
{
    private const string Bearer = "Bearer ";

    /// <summary>Returns whether a request carries the secret, in constant time.</summary>
    /// <param name="secret">The function's secret.</param>
    /// <param name="header">Returns a header by its lower-case name; null if it is absent.</param>
    public static bool IsIn(this JobSecret secret, Func<string, string?> header)
    {
        string? token = header(Invocation.TokenHeader)
            ?? (header("authorization") is { } value && value.StartsWith(Bearer, StringComparison.OrdinalIgnoreCase)
                ? value[Bearer.Length..]
                : null);
        return CryptographicOperations.FixedTimeEquals(
            MemoryMarshal.AsBytes((token ?? "").ToUpperInvariant().AsSpan()),
            MemoryMarshal.AsBytes(secret.ToHex().ToUpperInvariant().AsSpan()));
    }
}
