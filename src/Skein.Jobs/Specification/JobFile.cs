using System.Text;
using Skein.Collectives.Files;
using Skein.Core.Runs;

namespace Skein.Jobs;

/// <summary>Reads a <see cref="JobSpec"/> from JSON or YAML, and reports every mistake with its line and key.</summary>
internal sealed class JobFile(string source)
{
    private const int SizeLimit = 1 << 20;
    private const int LongestShown = 60;

    public static JobSpec Load(string path)
    {
        try
        {
            if (Directory.Exists(path)) throw new UsageException($"{path} is a folder: pass a file, such as a run's {RunFiles.Job}");
            using var reader = new StreamReader(
                new MemoryStream(BoundedFile.ReadAllBytes(path, SizeLimit)), new UTF8Encoding(false, throwOnInvalidBytes: true));
            return Parse(reader.ReadToEnd(), path);
        }
        catch (Exception error) when (error is FileNotFoundException or DirectoryNotFoundException)
        {
            throw new UsageException($"the job specification {path} does not exist");
        }
        catch (DecoderFallbackException)
        {
            throw new UsageException($"{path} is not UTF-8 text: save it as UTF-8");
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
        foreach ((ConfigNode key, ConfigNode value) in Distinct(entries))
        {
            string name = key.Text!;
            if (name is "format" or "version" or "$schema") continue;
            if (name == JobSpec.FederatedKey)
            {
                spec = spec with { Federated = value.IsNull ? null : ReadSection(name, value) };
                continue;
            }

            JobOption option = JobOption.Find(name)
                ?? throw Error(key, $"unknown key '{Shorten(name)}'; did you mean '{JobOption.Nearest(name).Key}'?");
            if (value.IsNull) continue;
            option.SetValue(spec, ReadValue(option, name, value));
        }

        return spec;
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

        try
        {
            JobSpec.Format.Check(source, version);
        }
        catch (InvalidDataException error)
        {
            throw new UsageException(error.Message);
        }
    }

    private object? ReadValue(JobOption option, string name, ConfigNode node)
    {
        if (option.IsList && node.Items?.All(static item => item.Text is not null) == true)
        {
            return node.Items.Select(static item => item.Text!).ToArray();
        }

        if (option.ValueIsOptional && node.Text is not null && JobOption.ParseFlag(node.Text) is { } isOn) return isOn ? "" : null;
        bool isMistyped = node is { IsQuoted: false, Text: "true" or "false" } && option.ValueType == typeof(string)
            && option.ValueName != JobOptionAttribute.TrueOrFalse;
        return (node.Text is null || isMistyped ? null : option.Parse(node.Text))
            ?? throw Error(node, $"'{name}' is {Describe(node)}: expected {option.Expected}");
    }

    private Dictionary<string, string> ReadSection(string name, ConfigNode section) =>
        Distinct(section.Entries ?? throw Error(section, $"'{name}' is {Describe(section)}: expected options such as 'clients: 10'"))
            .Where(static entry => !entry.Value.IsNull)
            .ToDictionary(
                static entry => JobOption.KeyOf(entry.Key.Text!).Replace('_', '-'),
                entry => entry.Value.Text
                    ?? throw Error(entry.Value, $"'{Shorten(entry.Key.Text!)}' is {Describe(entry.Value)}: expected a single value"));

    private IEnumerable<(ConfigNode Key, ConfigNode Value)> Distinct(IReadOnlyList<(ConfigNode Key, ConfigNode Value)> entries)
    {
        var lines = new Dictionary<string, long>();
        foreach ((ConfigNode key, ConfigNode value) in entries)
        {
            string name = JobOption.KeyOf(key.Text ?? throw Error(key, $"a key must be a name, not {Describe(key)}"));
            if (!lines.TryAdd(name, key.Line)) throw Error(key, $"'{Shorten(key.Text)}' is already set in line {lines[name]}: remove one");
            yield return (key, value);
        }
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
