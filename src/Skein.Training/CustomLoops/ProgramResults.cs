using System.Reflection;
using System.Reflection.Metadata;

namespace Skein.Training.CustomLoops;

/// <summary>How a program treats the ranks' results, judging by the members of <see cref="DistributedLoop"/> that it refers to.</summary>
/// <param name="Combines">Whether it refers to <c>Mean</c>, <c>Sum</c> or <c>Gather</c>.</param>
/// <param name="ReadsRank">Whether it refers to <c>Rank</c>, and so may work for each rank on purpose.</param>
internal readonly record struct ProgramResults(bool Combines, bool ReadsRank)
{
    /// <summary>Whether the program takes each rank's results for those of the whole data.</summary>
    public bool IgnoresRanks => !Combines && !ReadsRank;

    /// <summary>Reads the loaded assemblies that use this one.</summary>
    public static ProgramResults Read()
    {
        string? library = typeof(DistributedLoop).Assembly.GetName().Name;
        return Read(AppDomain.CurrentDomain.GetAssemblies().Where(UsesLibrary));

        bool UsesLibrary(Assembly assembly) => Array.Exists(assembly.GetReferencedAssemblies(), reference => reference.Name == library);
    }

    /// <summary>Reads the given assemblies. One that cannot be read, such as that of F# Interactive, may refer to any member.</summary>
    public static ProgramResults Read(IEnumerable<Assembly> assemblies)
    {
        string[] combining = [nameof(DistributedLoop.Mean), nameof(DistributedLoop.Sum), nameof(DistributedLoop.Gather)];
        HashSet<string> members = [];
        foreach (Assembly assembly in assemblies)
        {
            if (ListLoopMembers(assembly) is not { } names) return new(Combines: true, ReadsRank: true);
            members.UnionWith(names);
        }

        // A program that does not even refer to Batches calls the loop through reflection.
        if (!members.Contains(nameof(DistributedLoop.Batches))) return new(Combines: true, ReadsRank: true);
        return new(members.Overlaps(combining), members.Contains($"get_{nameof(DistributedLoop.Rank)}"));
    }

    private static unsafe List<string>? ListLoopMembers(Assembly assembly)
    {
        if (!assembly.TryGetRawMetadata(out byte* metadata, out int length)) return null;
        var reader = new MetadataReader(metadata, length);
        List<string> names = [];
        foreach (MemberReference member in reader.MemberReferences.Select(reader.GetMemberReference))
        {
            if (member.Parent.Kind != HandleKind.TypeReference) continue;
            TypeReference type = reader.GetTypeReference((TypeReferenceHandle)member.Parent);
            if (reader.StringComparer.Equals(type.Name, nameof(DistributedLoop))) names.Add(reader.GetString(member.Name));
        }

        GC.KeepAlive(assembly);
        return names;
    }
}
