using System.Reflection;
using System.Text.RegularExpressions;
using Skein.Training.Models;

namespace Skein.TestKit;

/// <summary>
/// Checks that a project's top-level folders form layers. References come from the compiled assembly's signatures and method bodies; the
/// sources only say which folder declares each type. <c>Migrations/</c> is exempt.
/// </summary>
public static partial class FolderLayers
{
    private const BindingFlags Declared =
        BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.Instance | BindingFlags.Static | BindingFlags.DeclaredOnly;

    /// <summary>Checks that every folder is in a layer, and uses only folders of lower layers.</summary>
    /// <param name="assembly">The assembly of a project in <c>src/</c>.</param>
    /// <param name="layers">
    /// From the lowest layer up, the folders of each, separated by spaces. "." is the project's root, and "A+B" treats two folders as one.
    /// </param>
    /// <exception cref="InvalidOperationException">Lists the violations.</exception>
    public static void Check(Assembly assembly, params string[] layers)
    {
        if (Violations(assembly, layers) is [_, ..] found) throw new InvalidOperationException(string.Join('\n', found));
    }

    /// <summary>Returns the violations that <see cref="Check"/> reports, in ordinal order.</summary>
    public static string[] Violations(Assembly assembly, params string[] layers)
    {
        Dictionary<string, (int Layer, string Unit)> places = (
            from layer in layers.Index()
            from unit in layer.Item.Split(' ')
            from folder in unit.Split('+')
            select (folder, place: (layer.Index, unit))).ToDictionary();
        Dictionary<string, string> folders = FoldersOfTypes(Repository.PathOf($"src/{assembly.GetName().Name}"));
        string[] unlisted = [.. folders.Values.Distinct().Except(places.Keys).Select(static folder => $"{folder} is in no layer")];
        if (unlisted.Length > 0) return unlisted;

        IEnumerable<string> upward =
            from type in assembly.GetTypes()
            let own = FolderOf(type)
            where own is not null
            from used in UsedBy(type).SelectMany(Components)
            let other = used.Assembly == assembly ? FolderOf(used) : null
            where other is not null && places[other].Unit != places[own].Unit && places[other].Layer >= places[own].Layer
            select $"{own}/{Outermost(type).Name} uses {other}/{Outermost(used).Name}";
        return [.. upward.Distinct().Order(StringComparer.Ordinal)];

        string? FolderOf(Type type) => folders.GetValueOrDefault($"{Outermost(type).Namespace}.{Outermost(type).Name}");
    }

    private static Dictionary<string, string> FoldersOfTypes(string project)
    {
        var folders = new Dictionary<string, string>();
        foreach (string file in Directory.GetFiles(project, "*.cs", SearchOption.AllDirectories).Order(StringComparer.Ordinal))
        {
            string folder = Path.GetRelativePath(project, file).Split(Path.DirectorySeparatorChar) is [var first, _, ..] ? first : ".";
            if (folder is "Migrations" or "buildTransitive" or "obj" or "bin") continue;
            string source = File.ReadAllText(file), space = Namespace().Match(source).Groups[1].Value;
            foreach (Match type in Declaration().Matches(source))
            {
                string arity = type.Groups[2].Success ? $"`{type.Groups[2].Value.Split(',').Length}" : "";
                folders.TryAdd($"{space}.{type.Groups[1].Value}{arity}", folder);
            }
        }

        return folders;
    }

    private static Type Outermost(Type type) => type.DeclaringType is { } outer ? Outermost(outer) : type;

    private static IEnumerable<Type> Components(Type? type) =>
        type is null or { IsGenericParameter: true } or { IsFunctionPointer: true } ? []
        : type.HasElementType ? Components(type.GetElementType())
        : [type, .. type.GenericTypeArguments.SelectMany(Components)];

    private static IEnumerable<Type?> UsedBy(Type type) =>
    [
        type.BaseType, .. type.GetInterfaces(), .. type.GetFields(Declared).Select(static field => field.FieldType),
        .. type.GetMethods(Declared).Select(static method => method.ReturnType),
        .. type.GetMembers(Declared).OfType<MethodBase>()
            .SelectMany(static method => method.GetParameters().Select(static parameter => parameter.ParameterType).Concat(InBody(method))),
    ];

    private static IEnumerable<Type?> InBody(MethodBase method) =>
        CompiledCode.ListMembers(method).Select(static entry => entry.Member as Type ?? entry.Member.DeclaringType);

    [GeneratedRegex(@"^namespace ([\w.]+);", RegexOptions.Multiline)]
    private static partial Regex Namespace();

    [GeneratedRegex(
        @"^(?:public|internal) (?:[a-z]+ )*?(?:class|struct|interface|enum|record|delegate \S+) ([A-Z]\w*)(?:<([^>]+)>)?",
        RegexOptions.Multiline)]
    private static partial Regex Declaration();
}
