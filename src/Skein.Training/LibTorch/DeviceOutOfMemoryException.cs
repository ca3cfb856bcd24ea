using System.Globalization;
using System.Runtime.InteropServices;
using System.Text.RegularExpressions;

namespace Skein.Training;

/// <summary>
/// Thrown when a GPU runs out of memory, like <c>torch.OutOfMemoryError</c>. The inner exception has LibTorch's full message.
/// </summary>
public sealed partial class DeviceOutOfMemoryException : ExternalException
{
    private DeviceOutOfMemoryException(string message, Exception inner)
        : base(message, inner) { }

    /// <summary>Restates LibTorch's report of a full GPU in one line; returns null for any other error.</summary>
    internal static DeviceOutOfMemoryException? From(Exception error, string device, string remedy) => From(error, device, _ => remedy);

    /// <summary>Does the same with a remedy that depends on the GPU's bytes, if LibTorch has stated them.</summary>
    internal static DeviceOutOfMemoryException? From(Exception error, string device, Func<long?, string> remedy)
    {
        if (error is not ExternalException || !Full().IsMatch(error.Message)) return null;
        string amount = Amount().Match(error.Message) is { Success: true } found ? $" while allocating {found.Groups[1]}" : "";
        return new($"{device} ran out of memory{amount}: {remedy(ReadCapacity(error.Message))}", error);
    }

    /// <summary>Returns whether an error reports a full GPU, on this rank or on another.</summary>
    internal static bool IsCauseOf(Exception error) => Full().IsMatch(error.Message) || Restated().IsMatch(error.Message);

    private static long? ReadCapacity(string message)
    {
        if (Capacity().Match(message) is not { Success: true, Groups: var found }) return null;
        int power = Array.IndexOf(["bytes", "KiB", "MiB", "GiB"], found[2].Value);
        return (long)(double.Parse(found[1].Value, CultureInfo.InvariantCulture) * Math.Pow(1024, power));
    }

    [GeneratedRegex(@"total capacity of ([0-9]+(?:\.[0-9]+)?) (bytes|[KMG]iB)")]
    private static partial Regex Capacity();

    [GeneratedRegex(@"cuda:\d+ ran out of memory")]
    private static partial Regex Restated();

    [GeneratedRegex(@"CUDA (error: )?out of memory|CU[A-Z]+_STATUS_\w*ALLOC\w*_FAILED")]
    private static partial Regex Full();

    [GeneratedRegex(@"Tried to allocate ([\d.]+ \w+)")]
    private static partial Regex Amount();
}
