using System.Reflection;
using System.Reflection.Metadata;
using System.Reflection.Metadata.Ecma335;
using System.Reflection.PortableExecutable;

namespace Skein.Training.CustomLoops.Review;

/// <summary>Reads line numbers and the names of local variables from the portable PDBs beside or inside a program's assemblies.</summary>
internal sealed class SourceNames : IDisposable
{
    private readonly Dictionary<Assembly, MetadataReaderProvider?> symbols = [];

    /// <summary>Returns an operation's file and line, as in <c>Program.cs:31</c>; without a PDB, its type and method.</summary>
    public string Locate(Operation operation)
    {
        MethodBase method = operation.Frame.Flow.Method;
        if (Open(method) is not { } reader) return DescribeMethod(method);
        string? place = null;
        foreach (SequencePoint point in reader.GetMethodDebugInformation(GetHandle(method)).GetSequencePoints())
        {
            if (point.IsHidden || (place is not null && point.Offset > operation.Instruction.Offset)) continue;
            // The program may have been compiled on another operating system.
            place = $"{reader.GetString(reader.GetDocument(point.Document).Name).Split('/', '\\')[^1]}:{point.StartLine}";
        }

        return place ?? DescribeMethod(method);
    }

    /// <summary>Returns a variable's name in the source code; null if it has none, or the PDB is missing.</summary>
    public string? FindName(Slot slot)
    {
        if (slot.LocalIndex is not { } index) return slot.Name;
        MethodBase method = slot.Frame!.Flow.Method;
        if (Open(method) is not { } reader) return null;
        foreach (LocalScopeHandle scope in reader.GetLocalScopes(GetHandle(method)))
        {
            foreach (LocalVariableHandle handle in reader.GetLocalScope(scope).GetLocalVariables())
            {
                LocalVariable variable = reader.GetLocalVariable(handle);
                if (variable.Index == index) return Slot.FindSourceName(reader.GetString(variable.Name));
            }
        }

        return null;
    }

    public void Dispose()
    {
        foreach (MetadataReaderProvider? provider in symbols.Values) provider?.Dispose();
    }

    private static MethodDefinitionHandle GetHandle(MethodBase method) => MetadataTokens.MethodDefinitionHandle(method.MetadataToken);

    // The compiler's names contain the source's, as in <<Main>$>g__Train|0_1 for a local function, or <Train>d__2 for a state machine.
    private static string DescribeMethod(MethodBase method)
    {
        Type type = method.DeclaringType!;
        string name = method.Name == "MoveNext" && type.Name.StartsWith('<') ? type.Name : method.Name;
        while (type.Name.StartsWith('<') && type.DeclaringType is { } outer) type = outer;
        return $"{type.Name}.{name.Split("g__")[^1].TrimStart('<').Split('>', '|')[0]}";
    }

    private MetadataReader? Open(MethodBase method)
    {
        Assembly assembly = method.Module.Assembly;
        if (!symbols.TryGetValue(assembly, out MetadataReaderProvider? provider))
        {
            symbols[assembly] = provider = OpenSymbols(assembly.Location);
        }

        return provider?.GetMetadataReader();
    }

    private static FileStream? OpenIfPresent(string path) => File.Exists(path) ? File.OpenRead(path) : null;

    private static MetadataReaderProvider? OpenSymbols(string path)
    {
        // An assembly in a single-file program or in memory has no path.
        if (path.Length == 0) return null;
        try
        {
            using var image = new PEReader(File.OpenRead(path));
            image.TryOpenAssociatedPortablePdb(path, OpenIfPresent, out MetadataReaderProvider? provider, out _);
            return provider;
        }
        catch (Exception error) when (error is IOException or BadImageFormatException or UnauthorizedAccessException)
        {
            return null;
        }
    }
}
