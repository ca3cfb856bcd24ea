using System.Reflection;
using Skein.Training.Optimizers;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// The program's calls that write files outside <c>if (loop.IsMain)</c>. Where the system cannot confine a checked run to its
/// <see cref="PrivateFiles"/>, they decide whether the run is safe.
/// </summary>
internal sealed class UnguardedWrites(ProgramCalls calls)
{
    private static readonly string[] Verbs = ["Save", "Write", "Append", "Create", "Delete", "Move", "Copy", "Replace", "Export", "Open"];
    private static readonly string[] PathWords = ["path", "file", "location", "dir"];
    private static readonly string[] Harmless = ["OpenRead", "OpenText", "CreateDirectory"];

    // These return a folder that does not depend on the working folder.
    private static readonly string[] FixedFolders =
        ["GetFolderPath", "get_BaseDirectory", "get_Location", "get_ProcessPath", "GetEnvironmentVariable"];

    /// <summary>The name of one such call; null if there is none.</summary>
    public string? Example { get; } = calls.Methods.Where(IsWrite).Select(Describe).FirstOrDefault();

    /// <summary>Returns why a write could reach one of the user's files; null if none can.</summary>
    public string? FindRisk(PrivateFiles files)
    {
        if (Example is null) return null;
        string? reason = files.Uncopied is { } large ? $"{large} is too large to copy" : FindFixedPath();
        if (reason is null) return null;
        return $"the program calls {Example} outside if (loop.IsMain), and {reason}, so a checked run could overwrite your files: put "
            + "that call under if (loop.IsMain)";
    }

    private static bool IsWrite(MethodBase method)
    {
        Type type = method.DeclaringType!;
        if (type == typeof(DistributedLoop) || ProgramCalls.IsProgram(method) || Harmless.Contains(method.Name)) return false;
        bool takesPath = Array.Exists(method.GetParameters(), IsPath) || type.IsAssignableTo(typeof(FileSystemInfo));
        if (!takesPath) return false;
        if (method is ConstructorInfo) return type == typeof(FileStream) || type.Name.EndsWith("Writer", StringComparison.Ordinal);
        return method.Name.EndsWith("Writer", StringComparison.Ordinal)
            || Array.Exists(Verbs, verb => method.Name.StartsWith(verb, StringComparison.OrdinalIgnoreCase));
    }

    private static bool IsPath(ParameterInfo parameter) => parameter.ParameterType == typeof(string)
        && Array.Exists(PathWords, word => $"{parameter.Name}".Contains(word, StringComparison.OrdinalIgnoreCase));

    private static string Describe(MethodBase method) =>
        method is ConstructorInfo ? $"new {method.DeclaringType!.Name}" : $"{method.DeclaringType!.Name}.{method.Name}";

    private static bool LeavesWorkingFolder(string text)
    {
        string[] parts = text.Split('/', '\\');
        if (parts is ["..", ..]) return true;
        // The literal of $"{folder}/log.txt" looks absolute too, but starts with no existing folder.
        return Path.IsPathFullyQualified(text) && parts is [var root, { Length: > 0 } top, ..] && Directory.Exists($"{root}/{top}");
    }

    private static IEnumerable<string> ListLiterals(MethodBase method) =>
        ReachableCode.ReadBody(method).Select(static instruction => instruction.Text).OfType<string>();

    private string? FindFixedPath()
    {
        if (calls.Methods.FirstOrDefault(static method => FixedFolders.Contains(method.Name)) is { } source)
        {
            return $"may take the path from {source.DeclaringType!.Name}.{source.Name.Replace("get_", "", StringComparison.Ordinal)}";
        }

        string? path = calls.Methods.Where(ProgramCalls.IsProgram).SelectMany(ListLiterals).FirstOrDefault(LeavesWorkingFolder);
        return path is null ? null : $"names {path}, outside its working folder";
    }
}
