using Skein.Core.Notices;
using Skein.Core.Platform;

namespace Skein.Core.Files;

/// <summary>
/// Locates the user's cache directory: <c>$XDG_CACHE_HOME/skein</c>, or else <c>~/.cache/skein</c>. If that is not writable, as in some
/// containers, it falls back to a private directory under the temporary directory. Thread-safe.
/// </summary>
internal static class UserCache
{
    private static int told;

    /// <summary>Returns the path of an existing cache entry, or null.</summary>
    public static string? Find(params ReadOnlySpan<string> parts)
    {
        string name = Path.Combine(parts.ToArray());
        if (Usual() is { } usual && Path.Exists(Path.Combine(usual, name))) return Path.Combine(usual, name);
        return Path.Exists(Path.Combine(Temporary, name)) ? Path.Combine(MakePrivate(Temporary), name) : null;
    }

    /// <summary>Returns the path of a cache entry: the existing one, or else a location where it can be created.</summary>
    /// <exception cref="IOException">There is no folder to write to.</exception>
    public static string PathOf(params ReadOnlySpan<string> parts)
    {
        if (Find(parts) is { } existing) return existing;
        string name = Path.Combine(parts.ToArray());
        string? usual = Usual();
        if (usual is not null && CanWrite(usual)) return Path.Combine(usual, name);
        string fallback = MakePrivate(Temporary);
        if (Interlocked.Exchange(ref told, 1) == 0)
        {
            string why = usual is null ? "there is no home directory" : $"{usual} is not writable";
            NoticeLog.Raise(NoticeCode.Storage, $"{why}; using {fallback} as the cache directory");
        }

        return Path.Combine(fallback, name);
    }

    private static string Temporary => SystemFiles.Current.TemporaryDirectory("skein");

    /// <summary>Returns the cache directory in the user's home, whether or not it exists; null if there is no home.</summary>
    public static string? Usual()
    {
        if (Environment.GetEnvironmentVariable("XDG_CACHE_HOME") is { Length: > 0 } given)
        {
            return Path.Combine(LocalPath.Checked(given, "XDG_CACHE_HOME"), "skein");
        }

        string home = Environment.GetFolderPath(Environment.SpecialFolder.UserProfile);
        return home.Length == 0 ? null : Path.Combine(home, ".cache", "skein");
    }

    /// <summary>Returns whether files can be created in a directory, creating the directory if necessary.</summary>
    public static bool CanWrite(string root)
    {
        try
        {
            Directory.CreateDirectory(root);
            using var probe = new FileStream(Path.Combine(root, Path.GetRandomFileName()), new FileStreamOptions
            {
                Mode = FileMode.CreateNew,
                Access = FileAccess.Write,
                Options = FileOptions.DeleteOnClose,
            });
            return true;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return false;
        }
    }

    // Code is loaded from here: nobody else may have put it there.
    private static string MakePrivate(string folder)
    {
        const string remedy = "set XDG_CACHE_HOME to a writable directory";
        try
        {
            if (SystemFiles.Current.TryClaimDirectory(folder)) return folder;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new IOException($"the fallback cache directory cannot be created ({error.Message}): {remedy}", error);
        }

        string problem = Path.Exists(folder) ? "belongs to another user" : "cannot be created, because its parent is not writable";
        throw new IOException($"the fallback cache directory {folder} {problem}: {remedy}");
    }
}
