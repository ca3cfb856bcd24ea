using Skein.Core.Platform;

namespace Skein.Cli.Doctor;

/// <summary>Writes the command that sets environment variables in the user's shell.</summary>
internal static class ShellVariables
{
    /// <summary>The name of the user's shell, such as <c>zsh</c>. Windows does not tell, and its default is PowerShell.</summary>
    public static string UserShell => Environment.GetEnvironmentVariable("SHELL") is { Length: > 0 } path
        ? Path.GetFileNameWithoutExtension(path)
        : HostSystem.HasWindowsShell ? "powershell" : "sh";

    /// <summary>Returns one line that sets all the variables.</summary>
    public static string Assign(string shell, IEnumerable<(string Name, string Value)> variables) =>
        string.Join("; ", variables.Select(variable => Assign(shell, variable.Name, variable.Value)));

    private static string Assign(string shell, string name, string value) => shell switch
    {
        "powershell" or "pwsh" => $"$env:{name} = '{value.Replace("'", "''", StringComparison.Ordinal)}'",
        "fish" => $"set -gx {name} {ShellWord.Quote(value, isWindows: false)}",
        "csh" or "tcsh" => $"setenv {name} {ShellWord.Quote(value, isWindows: false)}",
        _ => $"export {name}={ShellWord.Quote(value, isWindows: false)}",
    };
}
