using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>Reads a file that is one JSON array in blocks of JSON Lines, so that it need not fit in memory.</summary>
internal static class JsonArrayRows
{
    private const int BlockBytes = 256 << 10;

    public static bool Holds(DataFile file, string? encoding)
    {
        using Stream stream = TextInput.Open(file.Open(), file.Name, encoding);
        return SkipOpening(stream);
    }

    /// <summary>Enumerates the blocks. Each is valid until the next.</summary>
    /// <exception cref="InvalidDataException">The array is not closed, text follows it, or an element is above the limit.</exception>
    public static IEnumerable<ReadOnlyMemory<byte>> Read(DataFile file, string? encoding)
    {
        using var stream = new BufferedStream(TextInput.Open(file.Open(), file.Name, encoding), BlockBytes);
        using var block = new MemoryStream();
        SkipOpening(stream);
        (int depth, bool isQuoted, bool isEscaped) = (1, false, false);
        for (long rowStart = 0; depth > 0;)
        {
            int next = stream.ReadByte();
            if (next < 0) throw new InvalidDataException($"{file.Name} ends inside its JSON array: the file is truncated");
            if (isQuoted) (isQuoted, isEscaped) = (isEscaped || next != '"', !isEscaped && next == '\\');
            else if (next == '"') isQuoted = true;
            else depth += next switch { '[' or '{' => 1, ']' or '}' => -1, _ => 0 };

            bool endsRow = !isQuoted && (depth == 0 || (depth == 1 && next == ','));
            // A raw line break within a string stays invalid, as another control character.
            block.WriteByte((byte)(endsRow ? '\n' : next is '\n' or '\r' ? (isQuoted ? '\f' : ' ') : next));
            if (block.Length - rowStart > TextBlocks.MaxRowBytes)
            {
                throw new InvalidDataException($"an element of the JSON array in {file.Name} exceeds {TextBlocks.MaxRowBytes} bytes");
            }

            if (!endsRow) continue;
            if (depth == 0 || block.Length >= BlockBytes)
            {
                yield return block.GetBuffer().AsMemory(0, (int)block.Length);
                block.SetLength(0);
            }

            rowStart = block.Length;
        }

        if (NextVisible(stream) < 0) yield break;
        throw new InvalidDataException($"{file.Name} has text after its JSON array; write one array of objects, or one object per line");
    }

    // 0xEF, 0xBB and 0xBF are the byte order mark.
    private static bool SkipOpening(Stream stream) => NextVisible(stream) is var first
        && (first == '[' || (first == 0xEF && stream.ReadByte() == 0xBB && stream.ReadByte() == 0xBF && NextVisible(stream) == '['));

    private static int NextVisible(Stream stream)
    {
        int next;
        do next = stream.ReadByte();
        while (next is ' ' or '\t' or '\r' or '\n');
        return next;
    }
}
