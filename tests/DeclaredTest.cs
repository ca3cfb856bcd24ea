using System.Reflection;
using Xunit.Sdk;
using Xunit.v3;
using TraitValues = System.Collections.Generic.IReadOnlyDictionary<string, System.Collections.Generic.IReadOnlyCollection<string>>;

namespace Skein.TestKit;

/// <summary>A fact, or one row of a theory, with all the traits that xUnit's filters see.</summary>
/// <param name="Class">The class that runs the test, which may have inherited it.</param>
/// <param name="Method">The name of the test's method.</param>
/// <param name="Traits">The traits of its assembly, class, base classes, method and row, each as <c>Name=Value</c>.</param>
internal sealed record DeclaredTest(Type Class, string Method, HashSet<string> Traits)
{
    /// <summary>The test classes of this project.</summary>
    public static IEnumerable<Type> Classes =>
        typeof(DeclaredTest).Assembly.GetExportedTypes().Where(static type => !type.IsAbstract || type.IsSealed);

    /// <summary>Whether plain <c>.ci/run</c> leaves the test out on every platform.</summary>
    public bool IsLong => Traits.Contains("Duration=Long");

    /// <summary>Lists the tests of some classes.</summary>
    /// <param name="classes">Classes, with or without tests.</param>
    /// <param name="skippedTrait">The methods that have or inherit this trait are left out, and their rows are not computed.</param>
    public static async Task<List<DeclaredTest>> ListAsync(IEnumerable<Type> classes, string skippedTrait = "")
    {
        List<DeclaredTest> tests = [];
        await using var disposables = new DisposalTracker();
        TraitValues ofAssembly = ExtensibilityPointFactory.GetAssemblyTraits(typeof(DeclaredTest).Assembly);
        foreach (Type type in classes)
        {
            TraitValues ofClass = ExtensibilityPointFactory.GetClassTraits(type, ofAssembly);
            // A theory with an internal type among its parameters is internal.
            MethodInfo[] methods =
                type.GetMethods(BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.Instance | BindingFlags.Static);
            foreach (MethodInfo method in methods.Where(static method => method.IsDefined(typeof(FactAttribute), inherit: true)))
            {
                HashSet<string> traits = [.. Format(ExtensibilityPointFactory.GetMethodTraits(method, ofClass))];
                if (traits.Contains(skippedTrait)) continue;

                IReadOnlyCollection<IDataAttribute> sources = ExtensibilityPointFactory.GetMethodDataAttributes(method);
                if (sources.Count == 0) tests.Add(new(type, method.Name, traits));
                foreach (IDataAttribute source in sources)
                {
                    IReadOnlyCollection<ITheoryDataRow> rows = await source.GetData(method, disposables);
                    tests.AddRange(rows.Select(row => new DeclaredTest(type, method.Name, [.. traits, .. Format(row.Traits ?? [])])));
                }
            }
        }

        return tests;
    }

    public override string ToString() => $"{Class.Name}.{Method}";

    private static IEnumerable<string> Format<TValues>(IEnumerable<KeyValuePair<string, TValues>> traits)
        where TValues : IEnumerable<string> =>
        traits.SelectMany(static trait => trait.Value.Select(value => $"{trait.Key}={value}"));
}
