namespace Skein.Checkout;

/// <summary>The files of the checkout.</summary>
internal static class Repository
{
    public static string Root { get; } = Path.GetFullPath(Environment.GetCommandLineArgs()[1]);

    public static string PathOf(string relative) => Path.GetFullPath(relative, Root);

    /// <summary>Returns whether <paramref name="output"/> is missing, or older than a file that matches <c>FOLDER/PATTERN</c>.</summary>
    public static bool HasChangedSince(string output, string pattern) =>
        HasChangedSince(output, new DirectoryInfo(PathOf(Path.GetDirectoryName(pattern)!)).EnumerateFiles(Path.GetFileName(pattern)));

    /// <summary>Returns whether <paramref name="output"/> is missing, or older than one of its inputs.</summary>
    public static bool HasChangedSince(string output, IEnumerable<FileSystemInfo> inputs)
    {
        var built = new FileInfo(output);
        return !built.Exists || inputs.Any(input => input.LastWriteTimeUtc > built.LastWriteTimeUtc);
    }
}
