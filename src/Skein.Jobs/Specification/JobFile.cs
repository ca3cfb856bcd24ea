using Skein.Jobs.Migrations;

namespace Skein.Jobs.Specification;

/// <summary>Reads a <see cref="JobSpec"/> from JSON or YAML, and reports every mistake with its line and key.</summary>
internal sealed class JobFile(string source)
{
    private const int SizeLimit = 1 << 20;
    private const int LongestShown = 60;

    private readonly Dictionary<string, long> lines = [];

    public static JobSpec Load(string path)
    {
        try
        {
            if (Directory.Exists(path)) throw new UsageException($"{path} is a folder: pass a file, such as a run's {RunFiles.Job}");
            string text = BoundedFile.ReadText(path, SizeLimit);
            JobSpec spec = Parse(text, path);
            return ReleasedJobFile.Complete(spec, path);
        }
        catch (Exception error) when (error is FileNotFoundException or DirectoryNotFoundException)
        {
            throw new UsageException($"the job specification {path} does not exist");
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or InvalidDataException or ArgumentException)
        {
            throw new UsageException($"cannot read the job specification: {Messages.Describe(error)}");
        }
    }

    public static JobSpec Parse(string text, string source) => new JobFile(source).Read(ConfigNode.Parse(text, source));

    private JobSpec Read(ConfigNode root)
    {
        if (root.Entries is not { } entries)
        {
            throw Error(root, $"expected options such as 'epochs: 3' or {{\"epochs\": 3}}, but found {Describe(root)}");
        }

        CheckFormat(entries);
        var spec = new JobSpec();
        foreach ((ConfigNode key, ConfigNode value) in entries)
        {
            string name = NameOf(key);
            if (name is "format" or "version" or "$schema") continue;
            if (name == JobSpec.FederatedKey) ReadSection(spec, value);
            else if (JobOption.Find(name) is { } option) option.SetValue(spec, ReadValue(option, name, value));
            else throw Error(key, $"unknown key '{Shorten(name)}'; did you mean '{JobOption.Nearest(name).Key}'?");
        }

        return spec;
    }

    private void ReadSection(JobSpec spec, ConfigNode section)
    {
        if (section.IsNull) return;
        string mistyped = $"'{JobSpec.FederatedKey}' is {Describe(section)}: expected options such as 'clients: 10'";
        foreach ((ConfigNode key, ConfigNode value) in section.Entries ?? throw Error(section, mistyped))
        {
            JobOption option = JobOption.FindFederated(NameOf(key))
                ?? throw Error(key, $"'{Shorten(key.Text!)}' is not an option of the '{JobSpec.FederatedKey}' section");
            option.SetValue(spec, ReadValue(option, key.Text!, value));
        }
    }

    // First, because a newer version's unknown keys are not the problem to report.
    private void CheckFormat(IReadOnlyList<(ConfigNode Key, ConfigNode Value)> entries)
    {
        if (entries.FirstOrDefault(static entry => entry.Key.Text == "format").Value is { Text: not JobSpec.FormatName } format)
        {
            throw Error(format, $"'format' is {Describe(format)}, but a job specification has the format '{JobSpec.FormatName}'");
        }

        if (entries.FirstOrDefault(static entry => entry.Key.Text == "version").Value is not { } node) return;
        if (!Usage.TryParseNumber(node.Text, out long version) || version < 1)
        {
            throw Error(node, $"'version' is {Describe(node)}: expected {JobSpec.Format.Version}");
        }

        Usage.Refusing(static error => error is InvalidDataException, () => JobSpec.Format.Check(source, version));
    }

    private object? ReadValue(JobOption option, string name, ConfigNode node)
    {
        if (node.IsNull) return null;
        if ((option.IsList || option.Declared.JoinsValues) && node.Items?.All(static item => item.Text is not null) == true)
        {
            return node.Items.Select(static item => item.Text!).ToArray();
        }

        if (option.ValueName is "NAME=VALUE" or "KEY=VALUE"
            && node.Entries?.All(static entry => (entry.Key.Text, entry.Value.Text) is ({ }, { })) == true)
        {
            return node.Entries.Select(static entry => $"{entry.Key.Text}={entry.Value.Text}").ToArray();
        }

        if (option.ValueIsOptional && node.Text is not null && JobOption.ParseFlag(node.Text) is { } isOn) return isOn ? "" : null;
        bool isMistyped = node is { IsQuoted: false, Text: "true" or "false" } && option.ValueType == typeof(string)
            && option.ValueName != JobOptionAttribute.TrueOrFalse;
        return (node.Text is null || isMistyped ? null : option.Parse(node.Text))
            ?? throw Error(node, $"'{name}' is {Describe(node)}: expected {option.Expected}");
    }

    private string NameOf(ConfigNode key)
    {
        string name = key.Text ?? throw Error(key, $"a key must be a name, not {Describe(key)}");
        return lines.TryAdd(JobOption.KeyOf(name), key.Line)
            ? name
            : throw Error(key, $"'{Shorten(name)}' is already set in line {lines[JobOption.KeyOf(name)]}: remove one");
    }

    private static string Describe(ConfigNode node) => node switch
    {
        { Text: { } text } => $"'{Shorten(text)}'",
        { Items: not null } => "a list",
        { Entries: not null } => "a mapping",
        _ => "nothing",
    };

    private static string Shorten(string text)
    {
        string shown = string.Concat(LocalPath.HidePasswords(text).Take(LongestShown).Select(static c => char.IsControl(c) ? '?' : c));
        return text.Length > LongestShown ? $"{shown}…" : shown;
    }

    private UsageException Error(ConfigNode node, string problem) => ConfigNode.Error(source, node.Line, problem);
}
