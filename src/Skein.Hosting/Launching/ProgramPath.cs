namespace Skein.Hosting.Launching;

/// <summary>Finds programs before any process is started, so that a misspelt one is one clear error.</summary>
internal static class ProgramPath
{
    /// <summary>Finds the program to launch.</summary>
    /// <exception cref="LaunchException">There is no such program, or it is not executable.</exception>
    public static string Find(string program)
    {
        if (program.EndsWith(".dll", StringComparison.OrdinalIgnoreCase) && File.Exists(program))
        {
            throw new LaunchException($"{program} is not a program of its own; start it as: dotnet {ShellWord.Quote(program)}");
        }

        if (Path.GetFileName(program) != program)
        {
            return Path.GetFullPath(SystemProcesses.Current.FindExecutable(program) ?? throw new LaunchException(
                File.Exists(program)
                    ? $"{program} is not executable; allow it with: chmod +x {ShellWord.Quote(program)}"
                    : $"no such program: {program}"));
        }

        return TryFind(program) ?? throw new LaunchException($"no program '{program}' on PATH; give its path, as in ./{program}");
    }

    /// <summary>Returns the path of a program on the PATH, or null.</summary>
    public static string? TryFind(string name) => SystemProcesses.Current.FindOnPath(name);
}
