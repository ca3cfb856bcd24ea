namespace Skein.Jobs.Commands;

/// <summary>Describes how this process was started: as its own executable when installed, or through <c>dotnet</c> in a checkout.</summary>
internal static class ThisCommand
{
    /// <summary>The number of arguments before the command's own: 1, the assembly, if <c>dotnet</c> runs it.</summary>
    public static int HostArguments => Path.GetFileNameWithoutExtension(Environment.ProcessPath) == "dotnet" ? 1 : 0;

    /// <summary>Returns the program and the arguments that start this executable, without the command's own.</summary>
    public static string[] Prefix() => [Read().Program, .. Read().Arguments[..HostArguments]];

    /// <summary>Returns the program, and the arguments that start this same command in another process.</summary>
    public static (string Program, string[] Arguments) Read()
    {
        var program = Environment.ProcessPath
            ?? throw new InvalidOperationException("cannot determine the path of the running executable, which is needed to start workers");
        var arguments = Environment.GetCommandLineArgs();
        return (program, HostArguments == 1 ? arguments : arguments[1..]);
    }

    /// <summary>Returns the unquoted words of a <c>skein</c> command for the user to paste.</summary>
    internal static IEnumerable<string> Suggest(IEnumerable<string> arguments)
    {
        // The checkout's scripts set it, because skein may not be installed.
        string program = Environment.GetEnvironmentVariable("SKEIN_INVOKED_AS") ?? "skein";
        return arguments.Prepend(program).Select(LocalPath.HidePasswords);
    }
}
