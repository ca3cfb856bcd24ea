namespace Skein.Core.Platform.Linux;

/// <summary>Reads the text files of <c>/proc</c> and <c>/sys</c>.</summary>
internal static class KernelFile
{
    /// <summary>Returns the trimmed rest of the first line that starts with <paramref name="key"/>; null if it cannot be read.</summary>
    public static string? Line(string path, string key = "")
    {
        try
        {
            return File.ReadLines(path).FirstOrDefault(line => line.StartsWith(key, StringComparison.Ordinal))?[key.Length..].Trim();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return null;
        }
    }
}
