using System.Reflection.Metadata;
using System.Reflection.PortableExecutable;
using Skein.Hosting.Launching;
using Skein.Training;

namespace Skein.Cli.Launch;

/// <summary>The .NET program that a launch starts, as far as its metadata tells. None of its code is loaded.</summary>
/// <param name="Assembly">The full path of its entry assembly.</param>
/// <param name="FirstArgument">The index of its own first argument, after those of <c>dotnet</c>.</param>
internal sealed record CompiledProgram(string Assembly, int FirstArgument)
{
    private static readonly string TrainingName = typeof(DistributedLoop).Assembly.GetName().Name!;

    /// <summary>The folder in which it starts.</summary>
    public string WorkingFolder { get; init; } = Directory.GetCurrentDirectory();

    /// <summary>Whether the command is <c>dotnet run</c>, which starts it as a second process.</summary>
    public bool IsStartedBySdk { get; init; }

    /// <summary>The text of the launch settings of <c>dotnet run</c>, which may hold further arguments; null if there are none.</summary>
    public string? LaunchSettings { get; init; }

    /// <summary>The path of the program's own copy of <c>Skein.Training</c>.</summary>
    public string TrainingLibrary => FindLibrary(TrainingName);

    /// <summary>Finds the program of <c>dotnet X.dll</c>, <c>dotnet exec</c> or an apphost. Returns null for any other command.</summary>
    public static CompiledProgram? Find(LaunchOptions options)
    {
        if (!IsDotnet(options.Program))
        {
            bool isOnPath = Path.GetFileName(options.Program) == options.Program;
            if ((isOnPath ? ProgramPath.TryFind(options.Program) : options.Program) is not { Length: > 0 } host) return null;
            var file = new FileInfo(host);
            string path = (file.Exists ? file.ResolveLinkTarget(returnFinalTarget: true) ?? file : file).FullName;
            string name = path.EndsWith(".exe", StringComparison.OrdinalIgnoreCase) ? path[..^4] : path;
            return File.Exists($"{name}.dll") && File.Exists($"{name}.runtimeconfig.json") ? new($"{name}.dll", 0) : null;
        }

        // Each option of the host, such as --roll-forward, has one value.
        int index = options.Arguments is ["exec", ..] ? 1 : 0;
        while (options.Arguments.ElementAtOrDefault(index) is ['-', '-', ..]) index += 2;
        string? assembly = options.Arguments.ElementAtOrDefault(index);
        bool isAssembly = File.Exists(assembly) && assembly.EndsWith(".dll", StringComparison.OrdinalIgnoreCase);
        return isAssembly ? new(Path.GetFullPath(assembly!), index + 1) : null;
    }

    public static bool IsDotnet(string program) => Path.GetFileName(program) is "dotnet" or "dotnet.exe";

    /// <summary>
    /// Returns the identities of the program's assemblies, which change with their code; null if none of them creates a
    /// <see cref="DistributedLoop"/>.
    /// </summary>
    public Guid[]? IdentifyLoopBuild()
    {
        if (!File.Exists(TrainingLibrary)) return null;
        List<Guid> build = [];
        bool createsLoop = false;
        Queue<string> pending = new([Assembly]);
        HashSet<string> seen = [];
        while (pending.TryDequeue(out string? file))
        {
            if (!seen.Add(file) || !File.Exists(file)) continue;
            try
            {
                using var image = new PEReader(File.OpenRead(file));
                if (!image.HasMetadata) continue;
                MetadataReader metadata = image.GetMetadataReader();
                build.Add(metadata.GetGuid(metadata.GetModuleDefinition().Mvid));
                string[] references =
                    [.. metadata.AssemblyReferences.Select(handle => metadata.GetString(metadata.GetAssemblyReference(handle).Name))];
                createsLoop |= references.Contains(TrainingName) && CreatesLoop(metadata);
                foreach (string name in references) pending.Enqueue(FindLibrary(name));
            }
            catch (Exception error) when (error is BadImageFormatException or IOException or UnauthorizedAccessException)
            {
                // The runtime reports a file that it needs, and cannot load.
            }
        }

        return createsLoop ? [.. build] : null;
    }

    private static bool CreatesLoop(MetadataReader metadata)
    {
        return metadata.MemberReferences.Select(metadata.GetMemberReference).Any(IsLoopConstructor);

        bool IsLoopConstructor(MemberReference member)
        {
            if (member.Parent.Kind != HandleKind.TypeReference || !metadata.StringComparer.Equals(member.Name, ".ctor")) return false;
            TypeReference type = metadata.GetTypeReference((TypeReferenceHandle)member.Parent);
            return metadata.StringComparer.Equals(type.Name, nameof(DistributedLoop))
                && metadata.StringComparer.Equals(type.Namespace, typeof(DistributedLoop).Namespace!);
        }
    }

    private string FindLibrary(string name) => Path.Combine(Path.GetDirectoryName(Assembly)!, $"{name}.dll");
}
