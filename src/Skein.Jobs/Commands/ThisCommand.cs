using System.ComponentModel;

namespace Skein.Jobs;

/// <summary>Describes how this process was started: as its own executable when installed, or through <c>dotnet</c> in a checkout.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public static class ThisCommand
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
}
