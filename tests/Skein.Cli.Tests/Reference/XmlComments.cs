using System.Reflection;
using System.Text.Json;
using System.Xml.Linq;
using Skein.Jobs.Specification;

namespace Skein.Cli.Tests;

/// <summary>Reads the summaries of members as Markdown, from the XML documentation that the build puts beside each assembly.</summary>
internal static class XmlComments
{
    private static readonly Dictionary<Assembly, Dictionary<string, XElement>> MembersByAssembly = [];

    // Users of the command know these types' properties as options.
    private static readonly string[] OptionOwners = [nameof(JobSpec), nameof(DeviceJob), nameof(Jobs.Tuning.JobTuner)];

    /// <summary>Returns the summary of a property or a field, with the line breaks of its source.</summary>
    public static string ReadSummary(MemberInfo member)
    {
        Type owner = member.DeclaringType!;
        string id = $"{(member is FieldInfo ? 'F' : 'P')}:{owner.FullName}.{member.Name}";
        XElement? summary = FindSummary(id, owner.Assembly);
        Assert.True(summary is not null, $"{owner.Name}.{member.Name} appears in the manual, so it needs a <summary>");
        IEnumerable<string> lines = FormatContent(summary).Split('\n', StringSplitOptions.TrimEntries);
        return string.Join('\n', lines).Replace("\n\n\n", "\n\n").Trim();
    }

    private static XElement? FindSummary(string id, Assembly assembly)
    {
        XElement? comment = LoadMembers(assembly).GetValueOrDefault(id);
        string? inherited = (string?)comment?.Element("inheritdoc")?.Attribute("cref");
        if (inherited is null) return comment?.Element("summary");
        return FindSummary(inherited, assembly);
    }

    private static Dictionary<string, XElement> LoadMembers(Assembly assembly)
    {
        if (MembersByAssembly.TryGetValue(assembly, out Dictionary<string, XElement>? members)) return members;
        string file = Path.Combine(AppContext.BaseDirectory, $"{assembly.GetName().Name}.xml");
        members = [];
        foreach (XElement member in XDocument.Load(file, LoadOptions.PreserveWhitespace).Descendants("member"))
        {
            members[member.Attribute("name")!.Value] = member;
        }

        MembersByAssembly[assembly] = members;
        return members;
    }

    private static string FormatContent(XElement element) =>
        string.Concat(element.Nodes().Select(static node => node is XText text ? MarkdownPage.Escape(text.Value) : Format((XElement)node)));

    private static string Format(XElement element) => element.Name.LocalName switch
    {
        "c" => $"`{element.Value}`",
        "para" => FormatContent(element),
        "paramref" => $"`{JsonNamingPolicy.SnakeCaseLower.ConvertName(element.Attribute("name")!.Value)}`",
        "see" when element.Attribute("href") is { } link => $"[{element.Value}]({link.Value})",
        "see" => $"`{NameForUsers(element.Attribute("cref")!.Value)}`",
        _ => throw new NotSupportedException($"the manual cannot show {element}"),
    };

    /// <summary>Returns the option or the JSON field that a property stands for, or else the name of a type or member.</summary>
    /// <param name="id">An ID such as <c>P:Skein.Jobs.JobSpec.FitWorkers</c>.</param>
    private static string NameForUsers(string id)
    {
        string[] path = id.Split('.');
        string name = path[^1];
        if (id[0] != 'P') return name;
        if (!OptionOwners.Contains(path[^2])) return JsonNamingPolicy.SnakeCaseLower.ConvertName(name);
        JobOptionAttribute? declared = typeof(JobSpec).GetProperty(name)?.GetCustomAttribute<JobOptionAttribute>();
        return declared?.Name ?? $"--{JsonNamingPolicy.KebabCaseLower.ConvertName(name)}";
    }
}
