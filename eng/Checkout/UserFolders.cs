namespace Skein.Checkout;

/// <summary>The places where an installation for the current user goes.</summary>
/// <param name="Feed">The local NuGet feed.</param>
/// <param name="Config">The user's <c>NuGet.Config</c>.</param>
/// <param name="Tool">The installed <c>skein</c> program.</param>
/// <param name="SetVariable">Formats the shell command that sets an environment variable to a value.</param>
/// <param name="PathVariable">The shell's expression for the value of <c>PATH</c>.</param>
internal sealed record UserFolders(string Feed, string Config, string Tool, Func<string, string, string> SetVariable, string PathVariable)
{
    /// <exception cref="ScriptException">The home directory is missing or not writable.</exception>
    public static UserFolders Find() => OperatingSystem.IsWindows() ? OnWindows() : OnUnix();

    private static UserFolders OnWindows()
    {
        string home = WritableHome("USERPROFILE");
        return new(
            Path.Combine(Variable("LOCALAPPDATA") ?? Path.Combine(home, "AppData", "Local"), "skein", "feed"),
            Path.Combine(Variable("APPDATA") ?? Path.Combine(home, "AppData", "Roaming"), "NuGet", "NuGet.Config"),
            Path.Combine(Variable("DOTNET_CLI_HOME") ?? home, ".dotnet", "tools", "skein.exe"),
            static (name, value) => $"$env:{name} = \"{value}\"", "$env:PATH");
    }

    private static UserFolders OnUnix()
    {
        string home = WritableHome("HOME"), dotnetHome = Variable("DOTNET_CLI_HOME") ?? home;
        return new(
            Path.Combine(Variable("XDG_DATA_HOME") is ['/', ..] data ? data : Path.Combine(home, ".local", "share"), "skein", "feed"),
            Path.Combine(dotnetHome, ".nuget", "NuGet", "NuGet.Config"),
            Path.Combine(dotnetHome, ".dotnet", "tools", "skein"),
            static (name, value) => $"export {name}=\"{value}\"", "$PATH");
    }

    private static string WritableHome(string variable)
    {
        string home = Variable(variable) ?? "";
        try
        {
            if (Directory.Exists(home))
            {
                using FileStream probe = File.Create(Path.Combine(home, Path.GetRandomFileName()), 1, FileOptions.DeleteOnClose);
                return home;
            }
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Reported below.
        }

        throw new ScriptException($"installing needs a writable home directory, but {variable} is '{home}'");
    }

    private static string? Variable(string name) => Environment.GetEnvironmentVariable(name) is { Length: > 0 } value ? value : null;
}
