using System.ComponentModel;
using System.Reflection;
using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.Training.Tests;

/// <summary>IntelliSense lists the types that users write, and not the plumbing that other packages need.</summary>
public sealed class VisibleTypeTests
{
    private static readonly Type[] Types = [.. typeof(Trainer).Assembly.GetExportedTypes().Where(static type => !type.IsNested)];

    // Before raising the limit, consider whether a new type should be internal or hidden.
    [Fact]
    public void The_main_namespace_stays_small() =>
        Assert.InRange(Types.Count(static type => type.Namespace == typeof(Trainer).Namespace && !IsHidden(type)), 1, 88);

    [Fact]
    public void No_sample_or_documented_program_needs_a_hidden_type()
    {
        var hidden = new Regex($@"\b({string.Join('|', Types.Where(IsHidden).Select(static type => type.Name))})\b");
        IEnumerable<string> samples = Directory.GetDirectories(Repository.PathOf("samples"))
            .SelectMany(static folder => Directory.GetFiles(folder, "*.cs"))
            .Select(File.ReadAllText);
        IEnumerable<string> programs = samples.Concat(Document.BlocksOf("csharp").Select(static block => block.Code));
        Assert.Empty(programs.SelectMany(program => hidden.Matches(program)).Select(static match => match.Value));
    }

    private static bool IsHidden(Type type) =>
        type.GetCustomAttribute<EditorBrowsableAttribute>(inherit: false)?.State == EditorBrowsableState.Never;
}
