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
    internal static DeviceOutOfMemoryException? From(Exception error, string device, string remedy)
    {
        if (error is not ExternalException || !Full().IsMatch(error.Message)) return null;
        string amount = Amount().Match(error.Message) is { Success: true } found ? $" while allocating {found.Groups[1]}" : "";
        return new($"{device} ran out of memory{amount}: {remedy}", error);
    }

    /// <summary>Returns whether an error reports a full GPU, on this rank or on another.</summary>
    internal static bool IsCauseOf(Exception error) => Full().IsMatch(error.Message) || Restated().IsMatch(error.Message);

    [GeneratedRegex(@"cuda:\d+ ran out of memory")]
    private static partial Regex Restated();

    [GeneratedRegex(@"CUDA (error: )?out of memory|CU[A-Z]+_STATUS_\w*ALLOC\w*_FAILED")]
    private static partial Regex Full();

    [GeneratedRegex(@"Tried to allocate ([\d.]+ \w+)")]
    private static partial Regex Amount();
}
