using System.ComponentModel;
using System.Runtime.CompilerServices;
using System.Text.RegularExpressions;

namespace Skein.Collectives.Files;

/// <summary>
/// Tells local paths from URLs. The file system would accept <c>gs://bucket/run</c> as a folder named <c>gs:</c>, and the files would
/// silently stay on this machine. Thread-safe.
/// </summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public static partial class LocalPath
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

    /// <summary>Replaces the password of every URL in <paramref name="text"/> with <c>***</c>.</summary>
    public static string HidePasswords(string text) => Password().Replace(text, "${before}***");

    [GeneratedRegex(@"(?<=^\s*)[A-Za-z][A-Za-z0-9+._:-]+(?=:/)")]
    private static partial Regex Scheme();

    // Up to the last @: people paste passwords that contain @ and / without escaping them.
    [GeneratedRegex(@"(?<before>:/{1,2}[^\s:/]*:)\S*(?=@)|(?<before>[?&]password=)[^\s&']+", RegexOptions.IgnoreCase)]
    private static partial Regex Password();
}
