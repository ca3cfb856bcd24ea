using System.Runtime.CompilerServices;
using System.Text.RegularExpressions;

namespace Skein.Core.Files;

/// <summary>
/// Tells local paths from URLs. The file system would accept <c>gs://bucket/run</c> as a folder named <c>gs:</c>, and the files would
/// silently stay on this machine. Thread-safe.
/// </summary>
internal static partial class LocalPath
{
    /// <summary>Returns the URL scheme of <paramref name="text"/> in lower case, such as <c>s3</c>, or null for a local path.</summary>
    /// <remarks>
    /// <c>s3:/bucket</c> counts as a URL, because path libraries collapse the two slashes. <c>C:/runs</c> and <c>./gs:/runs</c> are paths.
    /// </remarks>
    public static string? SchemeOf(string text) => Scheme().Match(text) is { Success: true } url ? url.Value.ToLowerInvariant() : null;

    /// <summary>Returns <paramref name="path"/> unchanged if it is a local path, and throws if it is a URL.</summary>
    /// <param name="path">The path of a file or folder, which need not exist.</param>
    /// <param name="name">The parameter, option or variable that holds the path, for the error message.</param>
    /// <exception cref="ArgumentException">The path is a URL. The message shows only the scheme, since the rest may be secret.</exception>
    public static string Checked(string path, [CallerArgumentExpression(nameof(path))] string? name = null)
    {
        ArgumentNullException.ThrowIfNull(path, name);
        return SchemeOf(path) is { } scheme
            ? throw new ArgumentException(
                $"{name} must be a local path, but is a URL with the scheme {scheme}://; use a local or mounted file system", name)
            : path;
    }

    /// <summary>Replaces the password or signature of every URL in <paramref name="text"/> with <c>***</c>.</summary>
    public static string HidePasswords(string text) => Password().Replace(text, "${before}***");

    /// <summary>Returns the absolute form of a path, which need not exist, after following the links in every component.</summary>
    internal static string Resolve(string path)
    {
        path = Path.TrimEndingDirectorySeparator(Path.GetFullPath(path));
        if (Path.GetDirectoryName(path) is not { } folder) return path;
        path = Path.Combine(Resolve(folder), Path.GetFileName(path));
        FileSystemInfo entry = Directory.Exists(path) ? new DirectoryInfo(path) : new FileInfo(path);
        return entry.LinkTarget is null ? path : Resolve(entry.ResolveLinkTarget(returnFinalTarget: true)!.FullName);
    }

    /// <summary>Returns whether two paths name one file or folder, also through links or on a file system that ignores case.</summary>
    internal static bool IsSame(string one, string other)
    {
        (one, other) = (Resolve(one), Resolve(other));
        if (!one.Equals(other, StringComparison.OrdinalIgnoreCase)) return false;
        return one == other || (Path.Exists(one) && Path.Exists(other) && !AreListedApart(one, other));
    }

    // Each volume, on any system, decides whether case matters. Where it does, a folder lists both spellings.
    private static bool AreListedApart(string one, string other)
    {
        if (Path.GetDirectoryName(one) is not { } folder) return false;
        string[] names = [Path.GetFileName(one), Path.GetFileName(other)];
        if (AreListedApart(folder, Path.GetDirectoryName(other)!)) return true;
        return names[0] != names[1]
            && !names.Except(new DirectoryInfo(folder).EnumerateFileSystemInfos().Select(static entry => entry.Name)).Any();
    }

    [GeneratedRegex(@"(?<=^\s*)[A-Za-z][A-Za-z0-9+._:-]+(?=:/)")]
    private static partial Regex Scheme();

    // Up to the last @: people paste passwords that contain @ and / without escaping them.
    [GeneratedRegex(@"(?<before>:/{1,2}[^\s:/]*:)\S*(?=@)|(?<before>[?&](password|sig)=)[^\s&']+", RegexOptions.IgnoreCase)]
    private static partial Regex Password();
}
