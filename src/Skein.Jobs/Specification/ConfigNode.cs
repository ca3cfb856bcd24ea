using System.Text;
using System.Text.Json;
using YamlDotNet.Core;
using YamlDotNet.Core.Events;

namespace Skein.Jobs.Specification;

/// <summary>A value in a JSON or YAML document, with its line: a scalar, a list, a mapping, or null.</summary>
/// <remarks>The libraries' document models lose line numbers or duplicate keys, and expand aliases, so this reads their tokens.</remarks>
internal sealed record ConfigNode(long Line)
{
    private const int MaxDepth = 8;

    public string? Text { get; private init; }

    public bool IsQuoted { get; private init; }

    public IReadOnlyList<ConfigNode>? Items { get; private init; }

    public IReadOnlyList<(ConfigNode Key, ConfigNode Value)>? Entries { get; private init; }

    public bool IsNull => Text is null && Items is null && Entries is null;

    /// <exception cref="UsageException">The text is neither JSON nor YAML, or exceeds a limit.</exception>
    public static ConfigNode Parse(string text, string source)
    {
        bool isYaml = Path.GetExtension(source).ToUpperInvariant() is ".YAML" or ".YML";
        return !isYaml && text.AsSpan().TrimStart() is ['{' or '/', ..] ? ParseJson(text, source) : ParseYaml(text, source);
    }

    public static UsageException Error(string source, long line, string problem) => new($"{source}, line {line}: {problem}");

    private static ConfigNode ParseJson(string text, string source)
    {
        byte[] bytes = Encoding.UTF8.GetBytes(text);
        (int counted, long line) = (0, 1);
        var json = new Utf8JsonReader(bytes, new() { AllowTrailingCommas = true, CommentHandling = JsonCommentHandling.Skip });
        try
        {
            json.Read();
            ConfigNode root = Read(ref json);
            // Throws if anything but white space follows.
            json.Read();
            return root;
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException)
        {
            long at = ((error as JsonException)?.LineNumber + 1) ?? line;
            throw Error(source, at, $"invalid JSON: {error.Message.Split(" LineNumber")[0]}");
        }

        ConfigNode Read(ref Utf8JsonReader json)
        {
            line += bytes.AsSpan(counted..(int)json.TokenStartIndex).Count((byte)'\n');
            counted = (int)json.TokenStartIndex;
            var node = new ConfigNode(line);
            CheckDepth(source, line, json.CurrentDepth);
            switch (json.TokenType)
            {
                case JsonTokenType.Null: return node;
                case JsonTokenType.String or JsonTokenType.PropertyName: return node with { Text = json.GetString(), IsQuoted = true };
                case JsonTokenType.StartArray or JsonTokenType.StartObject:
                    var children = new List<ConfigNode>();
                    while (json.Read() && json.TokenType is not (JsonTokenType.EndArray or JsonTokenType.EndObject))
                    {
                        children.Add(Read(ref json));
                    }

                    return node.Containing(children, json.TokenType == JsonTokenType.EndObject);
                default: return node with { Text = Encoding.UTF8.GetString(json.ValueSpan) };
            }
        }
    }

    private static ConfigNode ParseYaml(string text, string source)
    {
        var yaml = new Parser(new StringReader(text));
        try
        {
            yaml.Consume<StreamStart>();
            if (!yaml.TryConsume<DocumentStart>(out _)) return new ConfigNode(1);
            ConfigNode root = Read(0);
            yaml.Consume<DocumentEnd>();
            return yaml.TryConsume<DocumentStart>(out var second) && !Read(0).IsNull
                ? throw Error(source, second.Start.Line, "a second YAML document begins here: keep one job in a file")
                : root;
        }
        catch (Exception error) when (error is YamlException or InvalidOperationException or ArgumentException)
        {
            string hint = text.Contains('\u00A0', StringComparison.Ordinal) ? " Replace the file's non-breaking spaces." : "";
            long at = (error as YamlException)?.Start.Line ?? yaml.Current?.End.Line ?? 1;
            throw Error(source, at, $"invalid YAML: {error.Message}{hint}");
        }

        ConfigNode Read(int depth)
        {
            ParsingEvent start = yaml.Consume<ParsingEvent>();
            var node = new ConfigNode(start.Start.Line);
            CheckDepth(source, node.Line, depth);
            switch (start)
            {
                case AnchorAlias: throw Error(source, node.Line, "YAML aliases are not supported: write the value itself");
                case NodeEvent { Tag.IsEmpty: false }: throw Error(source, node.Line, "YAML tags are not supported: write a plain value");
                case Scalar { Style: ScalarStyle.Plain, Value: "" or "~" or "null" or "Null" or "NULL" }: return node;
                case Scalar scalar: return node with { Text = scalar.Value, IsQuoted = scalar.Style != ScalarStyle.Plain };
                default:
                    var children = new List<ConfigNode>();
                    while (!yaml.TryConsume<SequenceEnd>(out _) && !yaml.TryConsume<MappingEnd>(out _)) children.Add(Read(depth + 1));
                    return node.Containing(children, start is MappingStart);
            }
        }
    }

    private static void CheckDepth(string source, long line, int depth)
    {
        if (depth > MaxDepth) throw Error(source, line, $"values are nested more than {MaxDepth} deep: a job is a flat list of options");
    }

    private ConfigNode Containing(List<ConfigNode> children, bool isMapping) => isMapping
        ? this with { Entries = [.. children.Chunk(2).Select(static pair => (pair[0], pair[1]))] }
        : this with { Items = children };
}
