using Skein.Data.Tables;

namespace Skein.Data.Storage;

/// <summary>Names the files that a pattern leaves out only because of their letter case.</summary>
/// <remarks>
/// Users of Windows and macOS expect <c>*.csv</c> to match <c>DATA.CSV</c>. It matches on no system, so that a job reads the same files on
/// all of them.
/// </remarks>
/// <param name="path">A file, folder, pattern or URL.</param>
/// <param name="remote">The objects of a URL; null for a local path.</param>
/// <param name="isHidden">Whether the reader skips a file or folder of this name anyway.</param>
internal sealed class PatternCase(string path, RemoteFiles? remote, Func<string, bool> isHidden)
{
    /// <summary>Raises a note if there are such files.</summary>
    public void Note(Action<Notice>? notify)
    {
        if (notify is not null && Describe() is { } text) notify(new(NoticeCode.UnusedFile, text));
    }

    /// <summary>Returns the same as the end of the error about a path without data; empty if there are no such files.</summary>
    public string Advise() => Describe() is { } text ? $"; {text}" : "";

    private string? Describe()
    {
        (string root, string[] pattern) = LocalFiles.SplitPattern(path);
        if (!pattern.Any(static part => part.Any(char.IsLetter))) return null;
        IEnumerable<string> inAnyCase = remote?.Enumerate(isHidden, ignoresCase: true)
            ?? LocalFiles.Enumerate(path, isHidden, ignoresCase: true);
        string[] missed = [.. inAnyCase.Where(IsMissed)];
        if (missed is []) return null;

        string first = missed.Min(StringComparer.Ordinal)!;
        string example = remote is null ? LocalFiles.Join(root, first) : root + first;
        return $"the pattern leaves out {Plural.Count(missed.Length, "file")}, such as {example}, only because of the letter case: rename "
            + "such files, or pass their folder";

        bool IsMissed(string name) => !RemoteFiles.Matches(pattern, name.Split('/', StringSplitOptions.RemoveEmptyEntries));
    }
}
