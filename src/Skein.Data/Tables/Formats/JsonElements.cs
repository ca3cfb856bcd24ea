using System.Buffers;
using System.Text.Json;

namespace Skein.Data.Tables.Formats;

/// <summary>Passes a file that is one JSON array through a <see cref="Utf8JsonReader"/>, so that it need not fit in memory.</summary>
/// <remarks>The serializer's own streaming can neither limit the size of an element nor accept Python's NaN.</remarks>
internal sealed class JsonElements(string name)
{
    private const int BlockBytes = 256 << 10;

    private readonly ArrayBufferWriter<byte> lines = new();
    private JsonReaderState state = new(new() { AllowTrailingCommas = true, CommentHandling = JsonCommentHandling.Skip });
    private bool isClosed;

    /// <summary>Enumerates blocks with one element on each line. A block is valid until the next.</summary>
    /// <exception cref="InvalidDataException">The text is not one array, or an element is above the limit.</exception>
    public IEnumerable<ReadOnlyMemory<byte>> Read(Stream utf8)
    {
        byte[] rest = [];
        for (bool isLast = false; !isLast;)
        {
            var text = new byte[rest.Length + Math.Max(BlockBytes, rest.Length)];
            rest.CopyTo(text, 0);
            int length = rest.Length + utf8.ReadAtLeast(text.AsSpan(rest.Length), text.Length - rest.Length, throwOnEndOfStream: false);
            isLast = length < text.Length;

            // A cut after a comma divides no NaN.
            int cut = isLast ? length : text.AsSpan().LastIndexOf((byte)',') + 1;
            rest = [.. CopyElements(JsonLinesFile.ReplacePythonWords(text.AsSpan(0, cut))), .. text.AsSpan(cut..length)];
            CheckLength(rest.Length);
            yield return lines.WrittenMemory;
        }

        if (!isClosed) throw new InvalidDataException($"{name} ends inside its JSON array: the file is truncated");
    }

    /// <summary>Replaces the lines with the complete elements of a text, and returns the text after them.</summary>
    private ReadOnlySpan<byte> CopyElements(ReadOnlySpan<byte> text)
    {
        lines.ResetWrittenCount();
        var json = new Utf8JsonReader(text, isFinalBlock: false, state);
        int used = 0;
        try
        {
            while (json.Read())
            {
                int start = (int)json.TokenStartIndex;
                if (json.CurrentDepth == 0) isClosed = json.TokenType == JsonTokenType.EndArray;
                else if (json.TrySkip()) AddLine(text[start..(int)json.BytesConsumed]);
                else break;
                used = (int)json.BytesConsumed;
                state = json.CurrentState;
            }

            return text[used..];
        }
        catch (JsonException error)
        {
            string problem = isClosed ? "has text after its JSON array" : $"is not valid JSON ({JsonLinesFile.DescribeCause(error)})";
            throw new InvalidDataException(
                $"{name}, line {error.LineNumber + 1} {problem}; write one array of objects, or one object per line", error);
        }
    }

    private void AddLine(ReadOnlySpan<byte> element)
    {
        CheckLength(element.Length);
        Span<byte> line = lines.GetSpan(element.Length + 1)[..(element.Length + 1)];
        element.Replace(line, (byte)'\n', (byte)' ');
        line[^1] = (byte)'\n';
        lines.Advance(line.Length);
    }

    private void CheckLength(int bytes)
    {
        if (bytes <= TextBlocks.MaxRowBytes) return;
        throw new InvalidDataException($"an element of the JSON array in {name} exceeds {TextBlocks.MaxRowBytes} bytes");
    }
}
