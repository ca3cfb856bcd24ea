using System.Reflection;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds the calls with which every rank writes the same file. Such a call fails if another rank has the file open, often only after the
/// training, and otherwise repeats each appended line.
/// </summary>
/// <remarks>A call before the loop exists cannot ask for <c>IsMain</c>, and would fail before any work is lost.</remarks>
internal static class SharedFiles
{
    // A condition or a path that depends on one of these may differ between the ranks.
    private static readonly string[] OfOneRank =
    [
        "get_IsMain", "get_Rank", "get_WorldSize", "get_ProcessId", "GetCurrentProcess", "GetEnvironmentVariable", "NewGuid",
        "GetTempFileName", "GetRandomFileName", "CreateTempSubdirectory", nameof(File.Exists),
    ];

    /// <summary>Returns a message for each call.</summary>
    public static IEnumerable<string> FindMistakes(ReviewedProgram program)
    {
        List<Operation> operations = program.Graph.Operations;
        List<Operation> writes = [.. Operation.Walk(operations.Where(LoopSetup.CreatesLoop)).Where(WritesFile)];
        if (writes.Count == 0) yield break;
        List<Operation> loopCalls = operations.FindAll(static use => use.Called?.DeclaringType == typeof(DistributedLoop));
        var influence = new Influence(program.Setup) { MayMixValues = true };
        HashSet<Operation> guarded = [.. influence.Trace(operations.Where(static call => OfOneRank.Contains(call.Called?.Name)))];
        foreach (Operation write in writes.Where(write => !guarded.Contains(write)))
        {
            MethodBase called = write.Called!;
            string remedy = write.SavesModel ? "replace it by loop.Save(path, model);" : "put it under if (loop.IsMain)";
            if (called.IsConstructor || called.Name is "Create" or "CreateText" or "AppendText" or "OpenWrite")
            {
                remedy += ", together with the code that writes to it. For a text file, write var log = loop.IsMain ? "
                    + "new StreamWriter(path) : TextWriter.Null;";
            }

            bool isInScope = loopCalls.Exists(use => write.FindCallIn(use.Frame) is not null);
            if (!isInScope) remedy = "store loop.IsMain in a field while the loop exists, and put the call under if (thatField)";
            string call = called.IsConstructor ? $"new {called.DeclaringType!.Name}" : $"{called.DeclaringType!.Name}.{called.Name}";
            yield return $"{call} ({program.Source.Locate(write)}) would write the same file on every rank at once: {remedy}";
        }
    }

    private static bool WritesFile(Operation call)
    {
        if (call.Called is not { DeclaringType: { } type, Name: var name } called || call.Callees.Count > 0) return false;
        if (!Array.Exists(called.GetParameters(), static parameter => parameter.ParameterType == typeof(string))) return false;
        if (type == typeof(StreamWriter)) return called.IsConstructor;
        if (type != typeof(File)) return type.Namespace?.Split('.')[0] == nameof(TorchSharp) && HasPrefix("save");
        return HasPrefix("WriteAll") || HasPrefix("Append") || name is "Create" or "CreateText" or "OpenWrite" or "Copy" or "Move";

        bool HasPrefix(string prefix) => name.StartsWith(prefix, StringComparison.OrdinalIgnoreCase);
    }
}
