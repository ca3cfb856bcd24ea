using Skein.Core.Units;

namespace Skein.Cli;

/// <summary>Reads an option whose value is a size.</summary>
internal static class SizeOption
{
    /// <summary>Returns the bytes of a positive size such as <c>24GiB</c>.</summary>
    /// <exception cref="UsageException">The text is not such a size; the message names the option.</exception>
    public static long Parse(string option, string text) => Quantity.ParseBytes(text) is > 0 and var bytes
        ? bytes
        : throw new UsageException(
            $"{option} is '{text}': expected a positive size with a unit (B, KiB, MiB, GiB or TiB), for example 24GiB");
}
