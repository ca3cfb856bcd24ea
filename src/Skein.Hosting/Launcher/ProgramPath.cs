namespace Skein.Hosting;

/// <summary>Finds programs before any process is started, so that a misspelt one is one clear error.</summary>
internal static class ProgramPath
{
    // A shell searches these folders where PATH is not set.
    private const string DefaultPath = "/usr/local/bin:/usr/bin:/bin";

    private const UnixFileMode AnyExecute = UnixFileMode.UserExecute | UnixFileMode.GroupExecute | UnixFileMode.OtherExecute;

    /// <summary>Finds the program to launch.</summary>
    /// <exception cref="LaunchException">There is no such program, or it is not executable.</exception>
    public static string Find(string program)
    {
        if (program.Contains('/', StringComparison.Ordinal))
        {
            if (!File.Exists(program)) throw new LaunchException($"no such program: {program}");
            if (!IsExecutable(program)) throw new LaunchException($"{program} is not executable; allow it with: chmod +x {program}");
            return Path.GetFullPath(program);
        }

        return TryFind(program) ?? throw new LaunchException($"no program '{program}' on PATH; give its path, as in ./{program}");
    }

    /// <summary>Returns the path of a program on the PATH, or null.</summary>
    public static string? TryFind(string name) =>
        Search(Environment.GetEnvironmentVariable("PATH") is { Length: > 0 } set ? set : DefaultPath, name);

    /// <summary>Finds <c>setsid</c>, which the launcher itself needs, wherever the user's PATH leads.</summary>
    /// <exception cref="LaunchException">There is none.</exception>
    public static string FindSetsid() =>
        Search($"{Environment.GetEnvironmentVariable("PATH")}:{DefaultPath}", "setsid")
        ?? throw new LaunchException("the launcher needs the program setsid (Debian: apt-get install util-linux)");

    private static string? Search(string path, string program) => path.Split(':', StringSplitOptions.RemoveEmptyEntries)
        .Select(folder => Path.Combine(folder, program)).FirstOrDefault(path => File.Exists(path) && IsExecutable(path));

    private static bool IsExecutable(string path) =>
        OperatingSystem.IsWindows() || (File.GetUnixFileMode(path) & AnyExecute) != 0;
}
