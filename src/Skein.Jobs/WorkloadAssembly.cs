using System.Collections.Concurrent;
using System.Reflection;
using System.Runtime.Loader;

namespace Skein.Jobs;

/// <summary>Loads custom workloads from a .NET assembly, as <c>skein --workloads FILE</c> does. This runs the assembly's code.</summary>
internal static class WorkloadAssembly
{
    private const BindingFlags PublicStatic = BindingFlags.Public | BindingFlags.Static | BindingFlags.DeclaredOnly;

    private static readonly ConcurrentDictionary<string, Workload[]> Loaded = new();

    /// <summary>
    /// Registers every public static property or field of type <see cref="Workload"/> in the assembly's public types. The assembly shares
    /// Skein and TorchSharp with this process, and its other dependencies come from its own folder. A second call has no effect.
    /// </summary>
    /// <returns>The assembly's workloads.</returns>
    /// <exception cref="UsageException">The file cannot be loaded, has no workload, or has one whose name is taken.</exception>
    public static IReadOnlyList<Workload> Load(string path) => File.Exists(path)
        ? Loaded.GetOrAdd(Path.GetFullPath(path), Register)
        : throw new UsageException($"the assembly {path} does not exist: build your project, and pass its .dll under bin");

    private static Workload[] Register(string path)
    {
        try
        {
            Assembly assembly = new Context(path).LoadFromAssemblyPath(path);
            Workload[] found = [.. assembly.GetExportedTypes().Where(static type => !type.ContainsGenericParameters).SelectMany(Declared)];
            foreach (Workload workload in found) Workload.Register(workload);
            return found.Length > 0
                ? found
                : throw new UsageException($"{path} has no workload: add a public static property of type Workload to a public class");
        }
        catch (BadImageFormatException)
        {
            throw new UsageException($"{path} is not a .NET assembly: pass your project's .dll under bin");
        }
        catch (Exception error) when (error is IOException or TypeLoadException or TargetInvocationException or TypeInitializationException
            or MissingMemberException or ArgumentException or InvalidOperationException)
        {
            throw new UsageException($"cannot load the workloads of {path}: {Messages.Describe(error.GetBaseException())}");
        }
    }

    private static IEnumerable<Workload> Declared(Type type) =>
        type.GetProperties(PublicStatic).Where(static member => member.PropertyType == typeof(Workload))
            .Select(static member => member.GetValue(null))
            .Concat(type.GetFields(PublicStatic).Where(static member => member.FieldType == typeof(Workload))
                .Select(static member => member.GetValue(null)))
            .OfType<Workload>();

    private sealed class Context(string path) : AssemblyLoadContext(Path.GetFileName(path))
    {
        private static readonly HashSet<string> Shared = new(
            ((string?)AppContext.GetData("TRUSTED_PLATFORM_ASSEMBLIES") ?? "").Split(Path.PathSeparator)
                .Select(static file => Path.GetFileNameWithoutExtension(file)),
            StringComparer.OrdinalIgnoreCase);

        private readonly AssemblyDependencyResolver resolver = new(path);

        // A second copy of Skein or TorchSharp would have types that are distinct from this process's.
        protected override Assembly? Load(AssemblyName assemblyName) =>
            !Shared.Contains(assemblyName.Name!) && resolver.ResolveAssemblyToPath(assemblyName) is { } file
                ? LoadFromAssemblyPath(file)
                : null;

        protected override nint LoadUnmanagedDll(string unmanagedDllName) =>
            resolver.ResolveUnmanagedDllToPath(unmanagedDllName) is { } file ? LoadUnmanagedDllFromPath(file) : 0;
    }
}
