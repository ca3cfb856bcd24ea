using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Core.Files;
using YamlDotNet.Core;
using YamlDotNet.Core.Events;

namespace Skein.Data.Detection.Annotations;

/// <summary>The fields of an Ultralytics <c>data.yaml</c> that Skein uses. Each is a value, a list, or a map from numbers.</summary>
/// <remarks>YamlDotNet's document model recurses without a limit and refuses a repeated key, unlike PyYAML, so this reads events.</remarks>
internal sealed partial class DatasetConfig(string file, Dictionary<string, Dictionary<int, string>> fields)
{
    private const int MaxDepth = 32;

    public string File => file;

    public Dictionary<int, string> Names => Entries("names");

    /// <summary>Returns a folder's YAML files that name classes, the outermost first.</summary>
    /// <exception cref="InvalidDataException">Such a file is invalid; the message names the line.</exception>
    public static IEnumerable<DatasetConfig> In(AnnotatedFolder folder)
    {
        foreach (string name in folder.With(".yaml", ".yml").OrderBy(static name => name.Count('/')))
        {
            byte[] content = folder.Read(name);
            // Any other YAML file belongs to another tool, and its mistakes do not matter.
            if (!NamesField().IsMatch(EncodedText.Preview(content).Replace("\0", "", StringComparison.Ordinal))) continue;
            string path = folder.PathOf(name);
            var config = new DatasetConfig(name, Parse(EncodedText.ReadAll(content, path), path));
            if (config.Names.Count > 0) yield return config;
        }
    }

    /// <summary>Returns a field's values by their key or their position; empty if the field is absent.</summary>
    public Dictionary<int, string> Entries(string field) => fields.GetValueOrDefault(field) ?? [];

    private static Dictionary<string, Dictionary<int, string>> Parse(string text, string path)
    {
        var yaml = new Parser(new StringReader(text));
        Dictionary<string, Dictionary<int, string>> fields = [];
        try
        {
            yaml.Consume<StreamStart>();
            yaml.Consume<DocumentStart>();
            yaml.Consume<MappingStart>();
            while (!yaml.TryConsume<MappingEnd>(out _))
            {
                string field = yaml.Consume<Scalar>().Value;
                if (field is "names" or "kpt_shape" or "path" or "train" or "val" or "test") fields[field] = ReadEntries(yaml, field);
                else SkipValue(yaml);
            }

            return fields;
        }
        catch (Exception error) when (error is YamlException or InvalidOperationException or ArgumentException)
        {
            // Some errors, such as a tab as indentation, have no place of their own.
            long line = error is YamlException { Start.Index: > 0 } placed ? placed.Start.Line : yaml.Current?.End.Line ?? 1;
            string hint = text.Contains('\u00A0', StringComparison.Ordinal) ? " Replace the file's non-breaking spaces." : "";
            throw new InvalidDataException($"{path}, line {line}: invalid YAML: {error.Message}{hint}", error);
        }
    }

    private static Dictionary<int, string> ReadEntries(Parser yaml, string field)
    {
        Dictionary<int, string> entries = [];
        if (yaml.TryConsume<SequenceStart>(out _))
        {
            while (!yaml.TryConsume<SequenceEnd>(out _)) entries[entries.Count] = ReadValue(yaml, field).Value;
        }
        else if (yaml.TryConsume<MappingStart>(out _))
        {
            while (!yaml.TryConsume<MappingEnd>(out _)) entries[ReadNumber(yaml, field)] = ReadValue(yaml, field).Value;
        }
        else if (ReadValue(yaml, field) is { Value: not ("" or "~" or "null") } single) entries[0] = single.Value;

        return entries;
    }

    private static int ReadNumber(Parser yaml, string field)
    {
        Scalar key = ReadValue(yaml, field);
        if (int.TryParse(key.Value, NumberStyles.None, CultureInfo.InvariantCulture, out int number)) return number;
        throw Refuse(key, $"the keys of '{field}' must be numbers from 0, as in '0: cat'");
    }

    private static Scalar ReadValue(Parser yaml, string field)
    {
        ParsingEvent next = yaml.Consume<ParsingEvent>();
        return next as Scalar ?? throw Refuse(next, $"'{field}' must hold plain values, without nested lists, maps or aliases");
    }

    private static void SkipValue(Parser yaml)
    {
        int depth = 0;
        do
        {
            ParsingEvent next = yaml.Consume<ParsingEvent>();
            depth += next.NestingIncrease;
            if (depth > MaxDepth) throw Refuse(next, $"values are nested more than {MaxDepth} deep");
        }
        while (depth > 0);
    }

    private static YamlException Refuse(ParsingEvent place, string problem) => new(place.Start, place.End, problem);

    [GeneratedRegex("""(^|[\r\n])["']?names["']?\s*:|\A\s*\{[\s\S]*\bnames["']?\s*:""", RegexOptions.NonBacktracking)]
    private static partial Regex NamesField();
}
