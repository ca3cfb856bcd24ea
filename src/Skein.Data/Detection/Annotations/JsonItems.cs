using System.Text.Json;

namespace Skein.Data.Detection.Annotations;

/// <summary>Streams a JSON object whose members are long lists, and holds only one of their items at a time.</summary>
internal sealed class JsonItems
{
    private const int FirstBufferBytes = 1 << 16, LargestItem = 64 << 20;

    private readonly Action<string, JsonItem> visit;
    private readonly Dictionary<string, bool> areLists = [];
    private JsonReaderState state;
    private string member = "";

    private JsonItems(Action<string, JsonItem> visit) => this.visit = visit;

    /// <summary>Visits each item of a list, and each other member as a whole. Returns for each member whether it is a list.</summary>
    /// <param name="json">UTF-8 without a byte order mark.</param>
    /// <param name="visit">Takes the member's name and the item.</param>
    /// <exception cref="JsonException">The text is not a JSON object, or an item is too large.</exception>
    public static Dictionary<string, bool> Read(Stream json, Action<string, JsonItem> visit)
    {
        var items = new JsonItems(visit);
        var buffer = new byte[FirstBufferBytes];
        long offset = 0;
        int length = 0;
        while (true)
        {
            length += json.ReadAtLeast(buffer.AsSpan(length), buffer.Length - length, throwOnEndOfStream: false);
            bool isLast = length < buffer.Length;
            int used = items.VisitBlock(buffer.AsMemory(0, length), offset, isLast);
            if (isLast) return items.areLists;

            buffer.AsSpan(used..length).CopyTo(buffer);
            offset += used;
            length -= used;
            if (length == LargestItem) throw new JsonException($"an item of '{items.member}' has more than {LargestItem >> 20} MiB");
            if (length == buffer.Length) Array.Resize(ref buffer, 2 * length);
        }
    }

    /// <summary>Visits the complete items of a block, and returns the number of bytes before the first incomplete one.</summary>
    private int VisitBlock(ReadOnlyMemory<byte> block, long offset, bool isLast)
    {
        var reader = new Utf8JsonReader(block.Span, isLast, state);
        int used = 0;
        while (reader.Read())
        {
            if (!FollowOutline(ref reader))
            {
                int start = (int)reader.TokenStartIndex;
                if (!reader.TrySkip()) break;
                ReadOnlyMemory<byte> item = block[start..(int)reader.BytesConsumed];
                using var document = JsonDocument.Parse(item);
                visit(member, new(document.RootElement, offset + start, item.Length));
            }

            used = (int)reader.BytesConsumed;
            state = reader.CurrentState;
        }

        return used;
    }

    /// <summary>Takes a token of the object or of its lists. Returns false for one that starts an item.</summary>
    private bool FollowOutline(ref Utf8JsonReader reader)
    {
        switch (reader.CurrentDepth, reader.TokenType)
        {
            case (0, JsonTokenType.StartObject or JsonTokenType.EndObject) or (1, JsonTokenType.EndArray):
                return true;
            case (0, _):
                throw new JsonException("it is not a JSON object");
            case (1, JsonTokenType.PropertyName):
                member = reader.GetString()!;
                areLists[member] = false;
                return true;
            case (1, JsonTokenType.StartArray):
                areLists[member] = true;
                return true;
            default:
                return false;
        }
    }
}

/// <summary>An item that <see cref="JsonItems"/> visits.</summary>
/// <param name="Value">Valid only during the visit.</param>
/// <param name="Offset">The position of its first byte in the stream.</param>
/// <param name="Length">The number of its bytes.</param>
internal readonly record struct JsonItem(JsonElement Value, long Offset, int Length)
{
    /// <summary>Returns a field; null if the item lacks it, or is not an object.</summary>
    public JsonElement? Field(string name) =>
        Value.ValueKind == JsonValueKind.Object && Value.TryGetProperty(name, out JsonElement found) ? found : null;

    /// <summary>Returns a field of any type as text; empty if the item lacks it.</summary>
    public string Text(string name) => Field(name)?.ToString() ?? "";
}
